// Implements `container run`, `start` and `attach` for containers on this node. An attached CLI
// stays connected until the container exits or the user types the detach keys.
//
//   create --404--> pull, create again     then attach, wait, start (this order misses no output or exit)
//
// The exit codes are Docker's: 125 if the daemon rejected the request, 126 if the command could not
// be started, 127 if the command was not found, and otherwise the command's own exit code.

import { hasCode } from '../../../core/base/error.ts'
import { imageFault, parseImage } from '../../../core/spec/image.ts'
import { readText } from '../../../net/base/streams.ts'
import type { ApiClient } from '../api.ts'
import { attempt, type CommandContext, exitError, messageOf } from '../command.ts'
import { readEnvFiles } from '../flags/env-file.ts'
import { invalid } from '../flags/invalid.ts'
import { withDefaultTag } from '../images/image-names.ts'
import { pullTo } from '../images/images.ts'
import { writeLine, writeWarnings } from '../messages.ts'
import { envOf } from '../services/service-spec.ts'
import { readSmallFile } from '../small-file.ts'
import { buildContainer, type ContainerJson } from './container-spec.ts'
import { copyStreams, forwardSize, streamOptions } from './conversation.ts'

/** Runs `container run`. */
export async function runContainer(context: CommandContext): Promise<number | undefined> {
  const { flags, io } = context
  const request = await withRunExitCodes(context, () => readRequest(context), { isAsked: false })
  if (flags.isOn('detach') && flags.isSet('attach')) {
    throw exitError('conflicting options: cannot specify both --attach and --detach', 1)
  }
  const { AttachStdin, AttachStdout, AttachStderr, Tty } = request
  const isAttached = AttachStdin === true || AttachStdout === true || AttachStderr === true
  if (isAttached) {
    // Check the terminal and the detach keys before the container is created.
    streamOptions(context, { isTerminal: Tty === true, isInput: AttachStdin === true })
  }
  const id = await withRunExitCodes(context, () => createWithIdFile(context, request))
  if (AttachStdout !== true && AttachStderr !== true) writeLine(io.stdout, id)
  const container = { id, isRemoved: flags.isOn('rm') }
  if (!isAttached) {
    await withRunExitCodes(context, () => startContainer(context.api, id))
    return undefined
  }
  return startAttached(context, {
    ...container,
    isNew: true,
    isTerminal: Tty === true,
    streams: {
      stdin: AttachStdin === true,
      stdout: AttachStdout === true,
      stderr: AttachStderr === true,
    },
  })
}

/** Runs `container start`. */
export async function startContainers(context: CommandContext): Promise<number | undefined> {
  const { api, args, flags, io } = context
  const isAttached = flags.isOn('attach') || flags.isOn('interactive')
  if (!isAttached) {
    const failed: string[] = []
    for (const name of args) {
      try {
        await startContainer(api, encodeURIComponent(name))
        writeLine(io.stdout, name)
      } catch (error) {
        writeLine(io.stderr, messageOf(error))
        failed.push(name)
      }
    }
    if (failed.length > 0)
      throw exitError(`Error: failed to start containers: ${failed.join(', ')}`, 1)
    return undefined
  }
  const [name = ''] = args
  if (args.length > 1) throw exitError('you cannot start and attach multiple containers at once', 1)
  const found = await inspect(api, name)
  return startAttached(context, attachedTo(found, { isInput: flags.isOn('interactive') }))
}

/** Runs `container attach`. */
export async function attachContainer(context: CommandContext): Promise<number> {
  const { api, args, flags } = context
  const found = await inspect(api, args[0] ?? '')
  const refusal =
    found.State?.Running !== true
      ? 'a stopped container, start it first'
      : found.State.Paused === true
        ? 'a paused container, unpause it first'
        : undefined
  if (refusal !== undefined) throw exitError(`You cannot attach to ${refusal}`, 1)
  const form = attachedTo(found, { isInput: !flags.isOn('no-stdin') })
  const code = await startAttached(context, { ...form, isRunning: true })
  if (code === undefined) throw exitError('read escape sequence', 1)
  return code
}

interface InspectedJson {
  readonly Id: string
  readonly State?: { readonly Running?: boolean; readonly Paused?: boolean }
  readonly Config?: { readonly Tty?: boolean; readonly OpenStdin?: boolean }
  readonly HostConfig?: { readonly AutoRemove?: boolean }
}

function inspect(api: ApiClient, name: string): Promise<InspectedJson> {
  return api.get<InspectedJson>(`/containers/${encodeURIComponent(name)}/json`)
}

function attachedTo(
  { Id: id, Config, HostConfig }: InspectedJson,
  { isInput }: { readonly isInput: boolean },
): AttachedContainer {
  const stdin = isInput && Config?.OpenStdin === true
  return {
    id,
    isRemoved: HostConfig?.AutoRemove === true,
    isTerminal: Config?.Tty === true,
    streams: { stdin, stdout: true, stderr: true },
  }
}

async function startContainer(api: ApiClient, id: string): Promise<void> {
  await api.post(`/containers/${id}/start`)
}

async function readRequest({ args, flags, io }: CommandContext): Promise<ContainerJson> {
  const [image = '', ...command] = args
  const securityOptions = flags.all('security-opt').map(async (option) => {
    const [, path = ''] = /^seccomp=(.*)$/s.exec(option) ?? []
    if (['', 'unconfined', 'builtin'].includes(path)) return option
    const profile = await attempt(`opening seccomp profile (${path}) failed`, () =>
      readSmallFile(io, path),
    )
    return `seccomp=${Buffer.from(profile).toString()}`
  })
  return buildContainer({
    flags,
    image,
    command,
    directory: io.directory,
    env: [...(await readEnvFiles(io, flags.all('env-file'))), ...envOf(flags, 'env', io.env)],
    // In a label file, a name without a value must not be looked up in the CLI's environment.
    labels: [
      ...(await readEnvFiles({ ...io, env: {} }, flags.all('label-file'))),
      ...flags.all('label'),
    ],
    securityOptions: await Promise.all(securityOptions),
  })
}

const pulls = ['always', 'missing', 'never']

/**
 * Creates the container and writes its ID to the file named by --cidfile, if that flag is given.
 */
async function createWithIdFile(context: CommandContext, request: ContainerJson): Promise<string> {
  const path = context.flags.text('cidfile')
  let id = ''
  const create = async (): Promise<Uint8Array> => {
    id = await createContainer(context, request)
    return Buffer.from(id)
  }
  if (path === '') await create()
  else await context.io.writeFile(path, create, 0o644)
  return id
}

/** Creates the container, pulling its image as --pull requires, and returns the container's ID. */
async function createContainer(context: CommandContext, request: ContainerJson): Promise<string> {
  const { api, args, flags, io } = context
  const [image = ''] = args
  const when = flags.text('pull')
  if (!pulls.includes(when)) {
    throw exitError(
      `invalid pull option: '${when}': must be one of "always", "missing" or "never"`,
      125,
    )
  }
  const isQuiet = flags.isOn('quiet')
  const platform = flags.text('platform')
  const pull = (): Promise<void> => pullTo(io.stderr, context, { name: image, isQuiet, platform })
  const create = async (): Promise<string> => {
    const name = flags.text('name')
    const answer = await api.post<{ readonly Id: string; readonly Warnings?: readonly string[] }>(
      '/containers/create',
      { body: request, query: { name: name || undefined, platform: platform || undefined } },
    )
    writeWarnings(io, answer)
    return answer.Id
  }
  if (when === 'always') await pull()
  try {
    return await create()
  } catch (error) {
    if (!hasCode(error, 'not-found') || when !== 'missing') throw error
    if (parseImage(image) === undefined) throw invalid(imageFault(image))
  }
  if (!isQuiet) writeLine(io.stderr, `Unable to find image '${withDefaultTag(image)}' locally`)
  await pull()
  return create()
}

interface AttachedContainer {
  readonly id: string
  /** Whether the container is removed automatically when it exits. */
  readonly isRemoved: boolean
  readonly isTerminal: boolean
  /**
   * Whether `container run` has just created the container. If so, a failure to start the container
   * gives exit code 125, 126 or 127, as in `docker run`.
   */
  readonly isNew?: boolean
  /** Whether the container is already running and must not be started. */
  readonly isRunning?: boolean
  readonly streams: Readonly<Record<'stdin' | 'stdout' | 'stderr', boolean>>
}

async function startAttached(
  context: CommandContext,
  { id, isRemoved, isTerminal, isNew = false, isRunning = false, streams }: AttachedContainer,
): Promise<number | undefined> {
  const { api, flags, io } = context
  const form = streamOptions(context, { isTerminal, isInput: streams.stdin })
  const keys = flags.text('detach-keys')
  const wanted = Object.entries(streams).flatMap(([name, isOn]) => (isOn ? [`${name}=1`] : []))
  const query = [
    'stream=1',
    ...wanted,
    ...(keys === '' ? [] : [`detachKeys=${encodeURIComponent(keys)}`]),
  ].join('&')
  const conversation = await api.upgrade(`/containers/${id}/attach?${query}`)
  const ended = await awaitExit(api, id, isRemoved)
  const signals = forwardSignals(context, id)
  let stopSize = (): void => undefined
  try {
    try {
      if (!isRunning) await startContainer(api, id)
    } catch (error) {
      conversation.socket.destroy()
      if (isRemoved) await ended.code.catch(() => undefined)
      throw isNew ? runError(context, error) : error
    }
    if (isTerminal) stopSize = await forwardSize(context, `/containers/${id}`, { isRunning })
    const isDetached = await Promise.race([copyStreams(io, conversation, form), signals.forced])
    return isDetached ? undefined : await ended.code
  } finally {
    stopSize()
    signals.stop()
    conversation.socket.destroy()
  }
}

/**
 * Resolves as soon as the daemon has started waiting for the container to exit. The result holds a
 * promise of the exit code.
 */
async function awaitExit(
  api: ApiClient,
  id: string,
  isRemoved: boolean,
): Promise<{ readonly code: Promise<number> }> {
  const condition = isRemoved ? 'removed' : 'next-exit'
  const answer = await api.stream('POST', `/containers/${id}/wait`, { query: { condition } })
  const read = async (): Promise<number> => {
    const { StatusCode, Error: error } = JSON.parse(await readText(answer.body)) as {
      readonly StatusCode: number
      readonly Error?: { readonly Message?: string } | null
    }
    if (error?.Message) throw exitError(`error waiting for container: ${error.Message}`, 125)
    return StatusCode
  }
  const code = read()
  // Prevent an unhandled rejection, because the exit code is never awaited if the user detaches.
  code.catch(() => undefined)
  return { code }
}

/**
 * The number of SIGINT or SIGTERM signals after which the CLI exits, even if the container ignores
 * them.
 */
const interruptsMax = 3

/**
 * Forwards signals to the container (`--sig-proxy`). The `forced` promise rejects on the third
 * SIGINT or SIGTERM.
 */
function forwardSignals(
  { api, flags, io }: CommandContext,
  id: string,
): { readonly stop: () => void; readonly forced: Promise<never> } {
  const { promise, reject } = Promise.withResolvers<never>()
  promise.catch(() => undefined)
  if (flags.isSet('sig-proxy') && !flags.isOn('sig-proxy')) {
    return { stop: () => undefined, forced: promise }
  }
  let endings = 0
  const stop = io.onSignal((signal) => {
    if (['SIGINT', 'SIGTERM'].includes(signal) && ++endings === interruptsMax) {
      reject(exitError(`got ${interruptsMax} SIGTERM/SIGINTs, forcefully exiting`, 1))
    }
    // The container may already have exited.
    api.post(`/containers/${id}/kill`, { query: { signal } }).catch(() => undefined)
  })
  return { stop, forced: promise }
}

/** Runs one step of `container run`, and converts any error to Docker's exit codes. */
async function withRunExitCodes<T>(
  context: CommandContext,
  work: () => Promise<T>,
  { isAsked = true }: { readonly isAsked?: boolean } = {},
): Promise<T> {
  try {
    return await work()
  } catch (error) {
    throw runError(context, error, { isAsked })
  }
}

/**
 * Maps an error to exit code 125, 126 or 127. Code 126 means that the container's command could not
 * be run, and 127 means that it was not found. If the daemon has not been called yet (`isAsked` is
 * false), the error can only be about a local file, so the code is always 125.
 */
function runError(
  { path }: CommandContext,
  error: unknown,
  { isAsked = true }: { readonly isAsked?: boolean } = {},
): Error {
  const message = messageOf(error)
  const isMissing = isAsked && /executable file not found|no such file or directory/.test(message)
  const isDenied = isAsked && /permission denied|is a directory/.test(message)
  const text = `agent: ${message}\n\nRun '${path} --help' for more information`
  return exitError(text, isMissing ? 127 : isDenied ? 126 : 125)
}

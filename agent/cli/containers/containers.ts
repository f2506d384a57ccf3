// Implements the simple `container` commands for the connected node, such as logs, inspect, stop
// and rm.

import { hasCode } from '../../../core/base/error.ts'
import { readText } from '../../../net/base/streams.ts'
import { formatFilters, type Query } from '../api.ts'
import { attempt, type CommandContext, exitError, forEachName, messageOf } from '../command.ts'
import { given } from '../flags/flags.ts'
import { filtersOf } from '../flags/key-value.ts'
import { readSeconds } from '../flags/number.ts'
import { parseTimestamp } from '../flags/timestamp.ts'
import { confirm, writeLine, writePruned } from '../messages.ts'
import { inspectAll } from '../output/inspect.ts'
import { copyBytes, copyFrames } from './conversation.ts'

const pathOf = (name: string): string => `/containers/${encodeURIComponent(name)}`

/** Runs `container logs`. */
export async function showContainerLogs(context: CommandContext): Promise<undefined> {
  await copyContainerLogs(context, context.args[0] ?? '')
  return undefined
}

export async function copyContainerLogs(
  { api, flags, io }: CommandContext,
  container: string,
  signal = new AbortController().signal,
): Promise<void> {
  const path = pathOf(container)
  const { Config } = await api.get<{ readonly Config?: { readonly Tty?: boolean } }>(`${path}/json`)
  const time = async (name: string): Promise<string | undefined> =>
    flags.text(name) === ''
      ? undefined
      : attempt(`invalid value for "${name}"`, async () =>
          parseTimestamp(flags.text(name), io.now()),
        )
  const isOn = (name: string): string | undefined => (flags.isOn(name) ? '1' : undefined)
  const answer = await api.stream('GET', `${path}/logs`, {
    signal,
    query: {
      stdout: '1',
      stderr: '1',
      tail: flags.text('tail'),
      since: await time('since'),
      until: await time('until'),
      follow: isOn('follow'),
      timestamps: isOn('timestamps'),
      details: isOn('details'),
    },
  })
  await (Config?.Tty === true ? copyBytes(answer.body, io.stdout) : copyFrames(answer.body, io))
}

/** Runs `container inspect`. */
export async function inspectContainers({
  api,
  args,
  flags,
  io,
}: CommandContext): Promise<undefined> {
  const size = flags.isOn('size') ? '1' : undefined
  await inspectAll(io.stdout, {
    names: args,
    format: flags.text('format'),
    type: 'container.InspectResponse',
    isRawToo: true,
    find: (name) => api.getRaw(`${pathOf(name)}/json`, { query: { size } }),
  })
  return undefined
}

/**
 * An action that the CLI performs with one API request per container. The value is the last segment
 * of the request's path.
 */
export type ContainerVerb = 'stop' | 'restart' | 'kill' | 'pause' | 'unpause'

/** Runs `container stop`, `restart`, `kill`, `pause` or `unpause`. */
export async function signalContainers(
  { api, args, flags, io }: CommandContext,
  verb: ContainerVerb,
): Promise<undefined> {
  const query: Query = {
    signal: flags.text('signal') || undefined,
    t: given(flags, 'timeout', readSeconds)?.toString(),
  }
  await forEachName(args, async (name) => {
    await api.post(`${pathOf(name)}/${verb}`, { query })
    writeLine(io.stdout, name)
  })
  return undefined
}

/** Runs `container rm`. */
export async function removeContainers({
  api,
  args,
  flags,
  io,
}: CommandContext): Promise<undefined> {
  const query: Query = {
    force: flags.isOn('force') ? '1' : undefined,
    v: flags.isOn('volumes') ? '1' : undefined,
  }
  await forEachName(args, async (name) => {
    try {
      await api.delete(pathOf(name), { query })
    } catch (error) {
      // With --force, a missing container is reported but does not fail the command.
      if (!flags.isOn('force') || !hasCode(error, 'not-found')) throw error
      writeLine(io.stderr, messageOf(error))
      return
    }
    writeLine(io.stdout, name)
  })
  return undefined
}

/** Runs `container rename`. */
export async function renameContainer({ api, args }: CommandContext): Promise<undefined> {
  const [from = '', name] = args
  try {
    await api.post(`${pathOf(from)}/rename`, { query: { name } })
  } catch (error) {
    const text = `${messageOf(error)}\nError: failed to rename container named ${from}`
    throw exitError(text, 1)
  }
  return undefined
}

/**
 * Runs `container wait`, which prints the exit code of each container in the order of the
 * arguments.
 */
export async function waitForContainers({ api, args, io }: CommandContext): Promise<undefined> {
  await forEachName(args, async (name) => {
    const answer = await api.stream('POST', `${pathOf(name)}/wait`)
    const { StatusCode } = JSON.parse(await readText(answer.body)) as {
      readonly StatusCode: number
    }
    writeLine(io.stdout, String(StatusCode))
  })
  return undefined
}

/** Runs `container prune`. */
export async function pruneContainers({ api, flags, io }: CommandContext): Promise<undefined> {
  const warning = 'WARNING! This will remove all stopped containers.'
  if (!flags.isOn('force') && !(await confirm(io, warning))) return undefined
  const report = await api.post<{
    readonly ContainersDeleted?: readonly string[] | null
    readonly SpaceReclaimed?: number
  }>('/containers/prune', { query: { filters: formatFilters(filtersOf(flags.all('filter'))) } })
  const names = report.ContainersDeleted ?? []
  writePruned(io, { what: 'Containers', names, bytes: report.SpaceReclaimed })
  return undefined
}

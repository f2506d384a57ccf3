// Runs the program that builds and pulls images on the client's machine: the first of Docker, Podman
// and Buildah that works.

import type { BuildRecipe } from '../../../core/compose/service/build.ts'
import { ApiClient } from '../api.ts'
import type { CliIo, OpenedImages } from '../cli-io.ts'
import { type CommandContext, exitError } from '../command.ts'

interface Program {
  readonly name: string
  /** The arguments that print the builder's architecture, and fail if it cannot work. */
  readonly probe: readonly string[]
  readonly buildFlags: readonly string[]
  readonly pullFlag: string
  readonly save: (image: string, path: string) => readonly string[]
}

const buildahOptions = {
  // The default format, OCI, drops HEALTHCHECK. Without layers, an unchanged build gets a new ID.
  buildFlags: ['--format', 'docker', '--layers'],
  pullFlag: '--pull-always',
}

/** Podman cannot push to an archive on macOS and Windows, so it saves images as Docker does. */
const save: Program['save'] = (image, path) => ['save', '--output', path, image]

const programs: readonly Program[] = [
  {
    name: 'docker',
    probe: ['version', '--format', '{{.Server.Arch}} {{.Server.Platform.Name}}'],
    buildFlags: [],
    pullFlag: '--pull',
    save,
  },
  { name: 'podman', probe: ['info', '--format', '{{.Host.Arch}}'], ...buildahOptions, save },
  {
    name: 'buildah',
    probe: ['info', '--format', '{{.host.arch}}'],
    ...buildahOptions,
    save: (image, path) => ['push', '--quiet', image, `docker-archive:${path}`],
  },
]

/** An attestation contains the time, and would give an unchanged build a new ID. */
const builderEnv = { BUILDX_NO_DEFAULT_ATTESTATIONS: '1', DOCKER_DEFAULT_PLATFORM: '' }
const probeOptions = { input: '', timeoutMs: 30_000, isQuiet: true }

export interface Builder {
  readonly io: CliIo
  readonly program: Program
  readonly architecture: string
  readonly isQuiet: boolean
  /** Returns a new path in a temporary directory. */
  readonly newPath: () => string
}

/** Finds a builder. Its temporary files exist until `work` has finished. */
export async function withBuilder<T>(
  { flags, io }: CommandContext,
  work: (builder: Builder) => Promise<T>,
): Promise<T> {
  const failures: string[] = []
  for (const program of programs) {
    const { output, failure } = await io.runProgram([program.name, ...program.probe], probeOptions)
    const [architecture = '', product] = output.trim().split(' ')
    if (failure === 'is not installed') failures.push(`${program.name} ${failure}`)
    else if (failure !== undefined)
      failures.push(`"${program.name} ${program.probe[0]}" ${failure}`)
    else if (product === 'Skep' && !io.env['BUILDX_BUILDER'])
      failures.push('docker is connected to a node without Docker, and BUILDX_BUILDER is not set')
    else {
      let count = 0
      const isQuiet = flags.isOn('quiet')
      return await io.withTemporaryDirectory((directory) =>
        work({ io, program, architecture, isQuiet, newPath: () => `${directory}/${++count}` }),
      )
    }
  }
  throw exitError(
    `this machine has no working image builder (${failures.join('; ')}): install Docker, Podman or Buildah, for example with "apt install buildah"`,
    1,
  )
}

/** Builds an image, and returns its ID. `what` names the image in an error. */
export async function buildImage(
  builder: Builder,
  { flags, context, inline, env, isPulling }: BuildRecipe,
  how: {
    readonly what: string
    readonly tags: readonly string[]
    readonly platform: string | undefined
  },
): Promise<string> {
  const { io, program, isQuiet } = builder
  const [idFile, dockerfile] = [builder.newPath(), builder.newPath()]
  // Buildah cannot read a Dockerfile from the socket that is a child's standard input.
  if (inline !== undefined) await io.writeFile(dockerfile, async () => Buffer.from(inline))
  const words = [
    ...['build', ...program.buildFlags, '--iidfile', idFile],
    ...how.tags.flatMap((tag) => ['--tag', tag]),
    ...platformFlags(builder, how.platform),
    // Any other builder than Docker's own keeps the image to itself by default.
    ...(program.name === 'docker' && io.env['BUILDX_BUILDER'] ? ['--load'] : []),
    ...(isQuiet ? ['--quiet'] : []),
    ...(isPulling ? [program.pullFlag] : []),
    ...(inline === undefined ? [] : ['--file', dockerfile]),
    ...flags,
    context,
  ]
  const options = { env: { ...env, ...builderEnv }, isQuiet }
  const failure = await io.showProgram([program.name, ...words], options)
  if (failure !== undefined)
    throw exitError(`the build of ${how.what} failed: ${program.name} ${failure}`, 1)
  const id = Buffer.from(await io.readFile(idFile, 1024)).toString('utf8')
  const [digits] = /[a-f0-9]{64}/.exec(id) ?? []
  if (digits !== undefined) return digits
  throw exitError(`${program.name} did not report the ID of the image of ${how.what}`, 1)
}

/** With --platform, Buildah asks a registry even for a base image that it has. */
function platformFlags({ architecture }: Builder, platform: string | undefined): readonly string[] {
  return platform === undefined || platform === `linux/${architecture}`
    ? []
    : ['--platform', platform]
}

/** Pulls an image, and returns why that failed. */
export function pullImage(
  { io, program, isQuiet }: Builder,
  image: string,
  platform: string,
): Promise<string | undefined> {
  const flags = ['--platform', platform, ...(isQuiet ? ['--quiet'] : [])]
  return io.showProgram([program.name, 'pull', ...flags, image], { env: {}, isQuiet })
}

/** Opens an image of the builder by its name or ID. Returns undefined if the builder cannot save it. */
export async function exportImage(
  { io, program, newPath }: Builder,
  image: string,
  platform: string,
): Promise<OpenedImages | undefined> {
  const path = newPath()
  const options = { env: {}, isQuiet: true }
  const failure = await io.showProgram([program.name, ...program.save(image, path)], options)
  if (failure !== undefined) return undefined
  return await (await io.imageArchives()).open(path, { machine: platform.split('/')[1] })
}

/** Connects to the builder's engine if it is Docker on this machine, which can deliver single layers. */
export async function connectEngine({ io, program }: Builder): Promise<ApiClient | undefined> {
  if (program.name !== 'docker') return undefined
  const host = await findDockerHost(io)
  return host.startsWith('unix://') ? new ApiClient(host) : undefined
}

/** Returns the address of the engine that the `docker` command uses, or '' without that command. */
export async function findDockerHost(io: CliIo): Promise<string> {
  const format = ['--format', '{{.Endpoints.docker.Host}}']
  return (
    io.env['DOCKER_HOST'] ||
    (await io.runProgram(['docker', 'context', 'inspect', ...format], probeOptions)).output.trim()
  )
}

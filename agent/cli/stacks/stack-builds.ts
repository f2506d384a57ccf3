// Checks that the images of services with `build` have been built, and otherwise prints the commands
// that build them and copy them to the cluster.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { shellWord } from '../../../core/base/shell-word.ts'
import { buildCommand, builtImageName } from '../../../core/compose/service/build.ts'
import { imageLabel } from '../../../core/compose/stack-json.ts'
import type { ApiClient } from '../api.ts'
import { type CommandContext, exitError } from '../command.ts'
import { hostDefault, keyHost } from '../daemon-host.ts'
import { withDefaultTag } from '../images/image-names.ts'
import { writeWarning } from '../messages.ts'
import { resolveImage } from '../services/image-digest.ts'
import type { LoadedFiles } from './compose-files.ts'
import { stackServices } from './stack-list.ts'

/**
 * The container label with the ID of a built image. The name of such an image never changes, so it is
 * this label that replaces the tasks after the image was built and pushed again.
 */
const imageIdLabel = 'io.skep.stack.image-id'

/**
 * Looks up the image of each service that has `build` without `image`, and returns the files with
 * `imageIdLabel` added. Throws if the manager does not have such an image, or does not respond.
 */
export async function withImageIds(
  { api }: CommandContext,
  loaded: LoadedFiles,
): Promise<LoadedFiles> {
  const missing: string[] = []
  const services = { ...loaded.file.services }
  for (const [key, service] of Object.entries(services)) {
    const { image = '', build, labels } = service
    if (build === undefined || image !== builtImageName(loaded.stack, key)) continue
    const id = await imageIdOf(api, image)
    if (id === undefined) missing.push(key)
    else services[key] = { ...service, labels: { ...labels, [imageIdLabel]: id } }
  }
  if (missing.length > 0) throw exitError(await buildAdvice(api, loaded, missing), 1)
  return { ...loaded, file: { ...loaded.file, services } }
}

/**
 * Reports the services with `build` whose image is neither on the manager nor in a registry. Under
 * Swarm's rules this is only a warning, because `docker stack` deploys such a service.
 */
export async function checkNamedImages(
  { api, flags, io }: CommandContext,
  loaded: LoadedFiles,
  logins: ReadonlyMap<string, string>,
): Promise<void> {
  const { file, stack } = loaded
  const built = Object.entries(file.services).filter(([, { build }]) => build !== undefined)
  if (built.length === 0 || flags.text('resolve-image') === 'never') return
  // A registry that is unreachable must not block the update of a service that keeps its image.
  const deployed = new Set(
    (await stackServices(api, stack)).map(({ Spec: spec }) => spec?.Labels?.[imageLabel]),
  )
  const missing: string[] = []
  const causes = new Set<string>()
  for (const [key, { image = '' }] of built) {
    if (deployed.has(image) || (await imageIdOf(api, image)) !== undefined) continue
    const spec = { TaskTemplate: { ContainerSpec: { Image: image } } }
    const lookup = { isResolving: true, auth: logins.get(image) ?? '' }
    const [warning] = (await resolveImage(api, spec, lookup)).warnings
    if (warning === undefined) continue
    missing.push(key)
    causes.add(warning.split('\n')[0] ?? '')
  }
  if (missing.length === 0) return
  const advice = await buildAdvice(api, loaded, missing)
  if (file.rules !== 'compose') return writeWarning(io, advice)
  const bypass = 'If another node already has the image, deploy with --resolve-image never.'
  throw exitError([...causes, advice, bypass].join('\n'), 1)
}

async function imageIdOf(api: ApiClient, image: string): Promise<string | undefined> {
  const path = `/images/${encodeURI(withDefaultTag(image))}/json`
  return (await answerOf<{ readonly Id?: string }>(api, path))?.Id
}

/** Returns the response to a request, or undefined if the request fails. */
async function answerOf<T>(api: ApiClient, path: string): Promise<T | undefined> {
  try {
    return await api.get<T>(path)
  } catch (error) {
    if (error instanceof CodedError) return undefined
    throw error
  }
}

async function buildAdvice(
  api: ApiClient,
  { file, directory, refuse }: LoadedFiles,
  keys: readonly string[],
): Promise<string> {
  const problems = keys.map((key) => ({
    place: ['services', key, 'build'],
    message: `services.${key}.build: the image ${file.services[key]?.image} was not found, and Skep does not build images`,
  }))
  const around = { file, directory, ...defined({ platform: await remotePlatform(api) }) }
  const agent = [hostDefault, keyHost].includes(api.host)
    ? 'agent'
    : `agent --host ${shellWord(api.host)}`
  const commands = keys.flatMap((key) => {
    const service = file.services[key] ?? {}
    return [buildCommand(service, around), `${agent} image push ${shellWord(service.image ?? '')}`]
  })
  return [
    refuse(problems).message,
    'Run these commands to build the images and push them to the cluster, and then try again:',
    ...[...new Set(commands)].map((command) => `  ${command}`),
  ].join('\n')
}

/** Returns the platform of a manager on another machine, which may differ from that of this machine. */
async function remotePlatform(api: ApiClient): Promise<string | undefined> {
  if (api.host.startsWith('unix://')) return undefined
  const version = await answerOf<{ readonly Arch?: string }>(api, '/version')
  return version?.Arch === undefined ? undefined : `linux/${version.Arch}`
}

// Pins the image of a service to the digest in its registry, so that every node runs the same
// image.

import { parseImage } from '../../../core/spec/image.ts'
import { explainPull } from '../../../core/spec/pull-faults.ts'
import { parseRegistryAuth } from '../../../core/spec/registry-login.ts'
import { type ApiClient, daemonPrefix } from '../api.ts'
import type { PlatformJson, ServiceSpecJson } from '../api-json.ts'
import { messageOf, unlessFailing } from '../command.ts'
import { keyHost, sourceHost } from '../daemon-host.ts'
import { withDefaultTag, withDigest } from '../images/image-names.ts'

interface LocalImageJson {
  /** The list is empty if the image has not come from a registry. */
  readonly RepoDigests?: readonly string[] | null
}

interface DistributionJson {
  readonly Descriptor?: { readonly digest?: string }
  readonly Platforms?: readonly { readonly architecture?: string; readonly os?: string }[] | null
}

/**
 * Returns the spec with the default tag added to an untagged image. If `isResolving` is set, the
 * image is also looked up in its registry. After a successful lookup, the spec has the image's
 * digest and platforms. After a failed lookup, the function prints a warning with the cause, and
 * then Swarm's standard warning. If `running` is the same image with a digest, that digest is kept.
 * An image that was loaded or built on the manager causes no warning.
 */
export async function resolveImage(
  api: ApiClient,
  spec: ServiceSpecJson,
  options: { readonly isResolving: boolean; readonly auth: string; readonly running?: string },
): Promise<{
  readonly spec: ServiceSpecJson
  readonly warnings: readonly string[]
  /** The reason why the registry gave no digest. */
  readonly cause?: string
}> {
  const task = spec.TaskTemplate ?? {}
  const image = withDefaultTag(task.ContainerSpec?.Image ?? '')
  const placed = (name: string, platforms: readonly PlatformJson[]): ServiceSpecJson => ({
    ...spec,
    TaskTemplate: {
      ...task,
      ContainerSpec: { ...task.ContainerSpec, Image: name },
      ...(platforms.length === 0 ? {} : { Placement: { ...task.Placement, Platforms: platforms } }),
    },
  })
  if (!options.isResolving) return { spec: placed(image, []), warnings: [] }
  try {
    const answer = await api.get<DistributionJson>(`/distribution/${encodePath(image)}/json`, {
      headers: options.auth === '' ? {} : { 'X-Registry-Auth': options.auth },
    })
    const digest = answer.Descriptor?.digest
    const pinned = digest === undefined ? image : withDigest(image, digest)
    return { spec: placed(pinned, platformsOf(answer)), warnings: [] }
  } catch (error) {
    const isLocalName = parseImage(image)?.domain === 'localhost'
    // The role `deploy` learns only whether an image exists, and not where it has come from.
    const isConfined = api.host === keyHost || api.host === sourceHost
    const local =
      isConfined && !isLocalName
        ? undefined
        : await unlessFailing(api.get<LocalImageJson>(`/images/${encodePath(image)}/json`))
    // All nodes run the manager's copy of an image with a "localhost/" name.
    if (local !== undefined && isLocalName) return { spec: placed(image, []), warnings: [] }
    const failure = messageOf(error).replace(daemonPrefix, '')
    const login = parseRegistryAuth(options.auth)
    const cause = explainPull(image, { failure, login, owner: 'service' })
    if (options.running?.startsWith(`${image}@`) === true) {
      const kept = `The service keeps the digest of ${image}. To drop it, add --no-resolve-image.`
      return { spec: placed(options.running, []), warnings: [`${cause}\n${kept}`], cause }
    }
    const warnings = local?.RepoDigests?.length === 0 ? [] : [`${cause}\n${digestWarning(image)}`]
    return { spec: placed(image, []), warnings, cause }
  }
}

/**
 * Encodes an image name for a URL path and keeps its slashes. Rejecting invalid names is left to
 * the daemon.
 */
function encodePath(image: string): string {
  return encodeURI(image).replaceAll('?', '%3F').replaceAll('#', '%23')
}

/**
 * Returns the image's platforms, excluding duplicates and attestation manifests. If a platform's
 * architecture is "arm", the architecture field is omitted. Nodes report a specific ARM variant, so
 * no node would match "arm".
 */
function platformsOf(answer: DistributionJson): readonly PlatformJson[] {
  const platforms = new Map<string, PlatformJson>()
  for (const { architecture = '', os = '' } of answer.Platforms ?? []) {
    if (architecture === 'unknown' || os === 'unknown') continue
    const shown = architecture.toLowerCase() === 'arm' ? '' : architecture
    platforms.set(`${os}/${shown}`, {
      ...(shown === '' ? {} : { Architecture: shown }),
      ...(os === '' ? {} : { OS: os }),
    })
  }
  return [...platforms.values()]
}

function digestWarning(image: string): string {
  return [
    `image ${image} could not be accessed on a registry to record`,
    `its digest. Each node will access ${image} independently,`,
    'possibly leading to different nodes running different',
    'versions of the image.',
    '',
  ].join('\n')
}

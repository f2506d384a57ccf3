// Finds the platform for which the image of a service is built, or that an image from an archive must
// have: the platform in the file, or that of the service's home, or that of all nodes that may run it.

import { constraintsOf } from '../../../../core/compose/each-node.ts'
import { parseArchitecture } from '../../../../core/object/architecture.ts'
import { hostPathsLabel } from '../../../../core/object/volume/volume.ts'
import { parseHostPaths } from '../../../../core/spec/project-home.ts'
import type { ApiClient } from '../../api.ts'
import type { NodeJson, ServiceSpecJson } from '../../api-json.ts'
import { exitError } from '../../command.ts'
import type { FlagValues } from '../../flags/flags.ts'
import { allowedNodes } from '../../services/allowed-nodes.ts'
import type { LoadedFiles } from './compose-files.ts'
import type { PinnedImage } from './stack-images.ts'

/** Returns a platform such as "linux/arm64" for the key of a service. */
export type PlatformOf = (key: string) => Promise<string>

export function nodePlatforms(
  api: ApiClient,
  { file, refuse }: LoadedFiles,
  specOf: (key: string) => ServiceSpecJson | undefined,
): PlatformOf {
  let listed: Promise<readonly NodeJson[]> | undefined
  return async (key) => {
    const { platform, deploy = {} } = file.services[key] ?? {}
    if (platform !== undefined) return platform
    listed ??= api.get<readonly NodeJson[]>('/nodes')
    const nodes = (await listed).filter(({ Description }) => Description?.Platform?.Architecture)
    const record = deploy.labels?.[hostPathsLabel] ?? specOf(key)?.Labels?.[hostPathsLabel]
    const home = nodes.find(({ ID }) => ID === parseHostPaths(record).node)
    let found = platformsOf(home === undefined ? nodes : [home])
    if (found.length > 1) {
      const allowed = await allowedNodes(api, constraintsOf(file, key))
      if (allowed.length > 0) found = platformsOf(nodes.filter(({ ID }) => allowed.includes(ID)))
    }
    const [only] = found
    if (only !== undefined && found.length === 1) return only
    const message = `services.${key}: its image is for one platform, but its nodes have ${found.join(' and ') || 'not reported theirs'}; set "platform" or a placement constraint, or use an image from a registry`
    throw refuse([{ place: ['services', key], message }])
  }
}

function platformsOf(nodes: readonly NodeJson[]): readonly string[] {
  const names = nodes.map(({ Description }) => Description?.Platform?.Architecture ?? '')
  return [...new Set(names.map((name) => `linux/${parseArchitecture(name).architecture}`))].sort()
}

/** Returns the value of --platform. */
export function askedPlatform(flags: FlagValues): string | undefined {
  const text = flags.text('platform')
  if (!flags.isSet('platform') || /^linux(\/\w+){1,2}$/.test(text)) return text || undefined
  throw exitError(
    `invalid value ${JSON.stringify(text)} for --platform: use one platform, such as linux/amd64 or linux/arm64`,
    1,
  )
}

/** Reports whether an image is for the platform. An imported image may name no architecture. */
export function isForPlatform(architecture: string, platform: string): boolean {
  const wanted = platform.split('/')[1] ?? platform
  return architecture === '' || architecture === parseArchitecture(wanted).architecture
}

/** Returns an image that only the nodes of this platform run. */
export function restrictedImage(image: string, platform: string): PinnedImage {
  const [OS = '', Architecture = ''] = platform.split('/')
  return { image, platforms: [{ Architecture, OS }] }
}

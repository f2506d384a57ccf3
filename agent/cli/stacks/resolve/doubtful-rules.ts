// Names what a Compose project loses if a setting such as `deploy.labels` has given it Swarm's rules.

import type { ComposeService } from '../../../../core/compose/compose-file.ts'
import { rulesKey } from '../../../../core/compose/rules.ts'
import { cleanPath, isWithin } from '../../../../core/object/volume/task-storage.ts'
import { formatNames } from '../../../../core/status/wording.ts'
import type { ApiClient } from '../../api.ts'
import type { CommandContext } from '../../command.ts'
import { writeWarning } from '../../messages.ts'
import type { LoadedFiles } from './compose-files.ts'
import { findImage } from './manager-images.ts'

/** The manager warns about bind mounts, because only it knows whether a task can move. */
export async function warnOfDoubtfulRules(
  { api, io }: CommandContext,
  { file, hasDoubtfulRules }: LoadedFiles,
): Promise<void> {
  if (!hasDoubtfulRules) return
  const services = Object.entries(file.services).filter(
    ([, each]) => !each.deploy?.mode?.endsWith('job'),
  )
  const declared = new Map<string, readonly string[]>()
  for (const image of new Set(services.flatMap(([, each]) => each.image ?? [])))
    declared.set(image, await volumePathsOf(api, image))
  const paths = services.flatMap(([key, service]) =>
    anonymousPaths(service, declared.get(service.image ?? '')).map((path) => `${key}:${path}`),
  )
  const addresses = services
    .flatMap(([, { networks = {} }]) => Object.values(networks))
    .flatMap((each) => each?.ipv4_address ?? each?.ipv6_address ?? [])
  const losses = [
    ...(paths.length > 0 ? [`delete the data in ${formatNames(paths)} with each task`] : []),
    ...(addresses.length > 0 ? [`do not assign ${formatNames(addresses)}`] : []),
  ]
  if (losses.length === 0) return
  writeWarning(
    io,
    `Swarm's rules ${losses.join(', and ')}. If this is a Compose project, deploy it with --rules compose, and add "${rulesKey}: compose" to its file.`,
  )
}

async function volumePathsOf(api: ApiClient, image: string): Promise<readonly string[]> {
  return Object.keys((await findImage(api, image))?.Config?.Volumes ?? {}).map(cleanPath)
}

function anonymousPaths(
  { volumes = [], tmpfs = [] }: ComposeService,
  declared: readonly string[] = [],
): readonly string[] {
  const targets = [
    ...volumes.map(({ target = '' }) => target),
    ...tmpfs.map((each) => each.replace(/:.*/, '')),
  ]
  return [
    ...volumes.flatMap(({ type, source, target = '' }) =>
      type === 'volume' && !source ? target : [],
    ),
    ...declared.filter((path) => !targets.some((target) => isWithin(path, cleanPath(target)))),
  ]
}

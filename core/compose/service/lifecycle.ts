// Converts the keys that decide which program a container runs, and what happens when the program
// exits or fails its health check.

import { healthLabel, restartLabel } from '../../spec/lifecycle-labels.ts'
import type { ComposeFile, ComposeService, ComposeUpdateConfig } from '../compose-file.ts'
import { isAwaitedToComplete } from '../depends-on.ts'
import { runsOnEachNode } from '../each-node.ts'
import type { ReadFile } from '../read.ts'
import { type Json, prune } from '../stack-json.ts'

const namesMax = 10

/**
 * Reports whether the file forbids restarting the service's program. Such a task is still replaced
 * if a reboot or the loss of its node interrupts it. A job is replaced only in a project on each node,
 * where a power failure would otherwise keep one node on the old version until the next deployment.
 */
export function isRunOnce(file: ComposeFile, service: ComposeService, isJob: boolean): boolean {
  const { restart, deploy } = service
  if (file.rules !== 'compose' || deploy?.restart_policy !== undefined) return false
  return isJob ? runsOnEachNode(file) && (restart || 'no') === 'no' : restart === 'no'
}

/** Returns a note that names the new services which Skep restarts although Compose would not, or ''. */
export function restartNote(
  file: ComposeFile,
  isNew: (key: string) => boolean = () => true,
): string {
  if (file.rules !== 'compose') return ''
  const keys = Object.entries(file.services)
    .filter(([, { restart, deploy }]) => restart === undefined && !deploy?.restart_policy)
    .filter(([key]) => isNew(key) && !isAwaitedToComplete(file, key))
    .map(([key]) => key)
  if (keys.length === 0) return ''
  const more = keys.length > namesMax ? ` and ${keys.length - namesMax} more` : ''
  const names = `${keys.slice(0, namesMax).join(', ')}${more}`
  return `Unlike Compose, Skep restarts a failed service that has no restart key (${names}). To prevent this, set restart: "no".`
}

/**
 * Returns the labels for Compose's rules, unless the file sets them. Every service gets the health
 * label, because its image may define a health check.
 */
export function lifecycleLabels(file: ComposeFile, service: ComposeService, isJob: boolean): Json {
  if (file.rules !== 'compose') return {}
  const { labels = {}, update_config: update } = service.deploy ?? {}
  const isOnce = isRunOnce(file, service, isJob)
  return prune({
    // A rolling update relies on health checks to notice a broken version.
    [healthLabel]: labels[healthLabel] ?? (update === undefined ? 'report' : ''),
    [restartLabel]: labels[restartLabel] ?? (isOnce ? 'interrupted' : ''),
  })
}

/**
 * Returns the update settings of a service. Without a health check, only time shows that a new replica works. Swarm
 * does not wait for that, so a program that exits during its start would replace all replicas.
 */
export function updateSettingsOf(
  file: ComposeFile,
  { deploy = {}, scale, healthcheck }: ComposeService,
): ComposeUpdateConfig | undefined {
  const { mode = 'replicated', replicas = scale ?? 1, update_config: written } = deploy
  const hasSeveral = mode === 'global' || (mode === 'replicated' && replicas > 1)
  const isChecked =
    healthcheck !== undefined && !healthcheck.disable && healthcheck.test?.[0] !== 'NONE'
  const isPaced = file.rules === 'compose' && !runsOnEachNode(file) && hasSeveral && !isChecked
  return written ?? (isPaced ? { delay: '5s' } : undefined)
}

/** Returns the API's Command, in which a single empty string clears the image's entrypoint. */
export function entrypointOf({ entrypoint }: ComposeService): readonly string[] | undefined {
  return entrypoint?.length === 0 ? [''] : entrypoint
}

/** Drops each empty `entrypoint` and `command`, and each `attachable: false`, as `docker stack` does. */
export function withoutEmptyValues(read: ReadFile): ReadFile {
  const services = Object.entries(read.file.services)
  const warnings = services
    .filter(([, { entrypoint }]) => entrypoint?.length === 0)
    .map(([key]) => ({
      place: ['services', key, 'entrypoint'],
      message: `services.${key}.entrypoint is empty, which has no effect under Swarm's rules. Write [""] to clear the image's entrypoint.`,
    }))
  const isKept = ([key, value]: readonly [string, unknown]): boolean =>
    !/^(command|entrypoint)$/.test(key) || !Array.isArray(value) || value.length > 0
  const kept = services.map(([key, service]) => [
    key,
    Object.fromEntries(Object.entries(service).filter(isKept)),
  ])
  const networks = Object.entries(read.file.networks ?? {}).map(([key, network]) => {
    const { attachable, ...others } = network
    return [key, attachable === false ? others : network] as const
  })
  const changed = networks.length === 0 ? {} : { networks: Object.fromEntries(networks) }
  return {
    ...read,
    file: { ...read.file, services: Object.fromEntries(kept), ...changed },
    warnings: [...read.warnings, ...warnings],
  }
}

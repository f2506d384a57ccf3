// Lists the Compose options that have no meaning in a cluster. They are accepted but ignored. A
// deployment names these options in a warning that uses Docker's wording.

import type { ComposeFile, ComposeService } from './compose-file.ts'
import { isAwaitedToComplete } from './depends-on.ts'
import { isMapping } from './reader.ts'
import { parseSecurityOption } from './security-opt.ts'
import { coveredTmpfs } from './service-mounts.ts'

/** The paths of the ignored options. A * matches any name or list item. */
const ignoredPlaces = [
  ...service('annotations', 'attach', 'blkio_config', 'build', 'cgroupns_mode'),
  ...service('cgroup_parent', 'cpu_count', 'cpu_percent', 'cpu_rt_period', 'cpu_rt_runtime'),
  ...service('cpu_shares', 'cpuset', 'develop', 'domainname', 'external_links', 'links'),
  ...service('mac_address', 'oom_kill_disable', 'pull_refresh_after'),
  ...service('storage_opt', 'ports.*.app_protocol', 'volumes.*.bind.selinux'),
  ...service('networks.*.gw_priority', 'networks.*.interface_name'),
  ...service('networks.*.link_local_ips', 'networks.*.mac_address'),
  ...service('networks.*.priority'),
  ...['networks.*.enable_ipv4', 'networks.*.ipam.options'],
]

function service(...places: readonly string[]): readonly string[] {
  return places.map((place) => `services.*.${place}`)
}

const deprecated: Readonly<Record<string, string>> = {
  container_name: 'Setting the container name is not supported.',
  expose:
    "Exposing ports is unnecessary - services on the same network can access each other's containers on any port.",
}

/**
 * Returns warnings about the options that are ignored when the file is deployed as `stack`. Returns
 * an empty string if no option is ignored.
 */
export function ignoredOptions(file: ComposeFile, stack = ''): string {
  const services = Object.values(file.services)
  const names = [
    ...ignoredPlaces.filter((place) => isThere(file, place.split('.'))).map(shownPlace),
    ...Object.keys(file.services).flatMap((key) => ignoredValues(file, key)),
    ...(file.name === undefined || file.name === stack ? [] : ['name']),
  ]
  const shown = [...new Set(names)].sort()
  const old = Object.keys(deprecated).filter((name) => services.some((each) => name in each))
  const bridges = Object.entries(file.networks ?? {}).filter(
    ([, { driver, external }]) => driver === 'bridge' && external !== true,
  )
  return [
    shown.length === 0 ? '' : `Ignoring unsupported options: ${shown.join(', ')}\n\n`,
    old.length === 0
      ? ''
      : `Ignoring deprecated options:\n\n${old.map((name) => `${name}: ${deprecated[name]}`).join('\n\n')}\n\n`,
    bridges.length === 0
      ? ''
      : `Using the overlay driver instead of bridge, so that these networks reach all nodes: ${bridges.map(([name]) => name).join(', ')}\n\n`,
  ].join('')
}

/** Shortens a path pattern for the warning, for example to "build" or "ports.app_protocol". */
function shownPlace(place: string): string {
  return place.replace(/^services\.\*\./, '').replaceAll('.*', '')
}

function isThere(value: unknown, [key, ...rest]: readonly string[]): boolean {
  if (key === undefined) return value !== undefined
  if (typeof value !== 'object' || value === null) return false
  if (key === '*') return Object.values(value).some((item) => isThere(item, rest))
  return isMapping(value) && Object.hasOwn(value, key) && isThere(value[key], rest)
}

/**
 * Returns the options of a service that are ignored because of their value, or because of the other
 * options that are set.
 */
function ignoredValues(file: ComposeFile, key: string): readonly string[] {
  const service: ComposeService = file.services[key] ?? {}
  const { cpu_period: period, cpu_quota: quota, deploy, pull_policy: pull = '', restart } = service
  const memory = service.mem_limit ?? deploy?.resources?.limits?.memory
  const isOtherPull = !/^(?:|always|missing|if_not_present|never)$/.test(pull)
  return [
    ...(restart !== undefined && deploy?.restart_policy !== undefined ? ['restart'] : []),
    // Skep ignores `restart: no` here, because `docker stack` ignores it too. Existing stack files
    // may contain this setting for services that are expected to restart.
    ...(restart === 'no' && deploy?.restart_policy === undefined && !isAwaitedToComplete(file, key)
      ? ['restart no']
      : []),
    ...['ipv4_address', 'ipv6_address']
      .filter((field) => file.rules !== 'compose' && isThere(service.networks, ['*', field]))
      .map((field) => `networks.${field}`),
    ...coveredTmpfs(service).map((text) => `tmpfs ${text}`),
    ...(period !== undefined && quota === undefined ? ['cpu_period'] : []),
    ...(service.memswap_limit !== undefined && memory === undefined ? ['memswap_limit'] : []),
    ...(isOtherPull ? [`pull_policy ${pull}`] : []),
    ...(service.security_opt ?? [])
      .filter((option) => parseSecurityOption(option).type === 'unknown')
      .map((option) => `security_opt ${option}`),
  ]
}

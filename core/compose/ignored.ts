// Finds the options of a file that Skep does not apply. A deployment names the ignored options in a
// warning that uses Docker's wording. Under Compose's rules, an option is rejected instead if the
// application might not work without it. service/key-handling.ts says which keys these are.

import { readPortRange } from '../object/container-labels.ts'
import type { Labels } from '../object/meta.ts'
import { pickLabels } from '../object/meta.ts'
import { encryptedOption, mtuOption, vniOption } from '../object/network.ts'
import type { ComposeFile, ComposeNetwork, ComposeService } from './compose-file.ts'
import { isAwaitedToComplete } from './depends-on.ts'
import { runsOnEachNode } from './each-node.ts'
import { type DocumentPath, type Finding, formatPlace } from './place.ts'
import { parseSecurityOption } from './security-opt.ts'
import { type Handling, keyHandling } from './service/key-handling.ts'
import { modeNetworkOf } from './service/namespaces.ts'
import { coveredTmpfs } from './service-mounts.ts'
import { normalizeProjectName } from './stack-json.ts'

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
  const isCompose = file.rules === 'compose'
  const keys = keyHandling
    .filter(([, handling]) => isIgnored(handling, file))
    .filter(([path]) => placesOf(file, path.split('.')).length > 0)
    .map(([path]) => shownPlace(path))
  const bridges = Object.entries(file.networks ?? {}).filter(
    ([, { driver, external }]) => driver === 'bridge' && external !== true,
  )
  const driverOptions = Object.values(file.networks ?? {}).flatMap((network) => {
    const applied = appliedOptions(network, file)
    const written = network.external ? [] : Object.keys(network.driver_opts ?? {})
    return written.filter((name) => !Object.hasOwn(applied, name))
  })
  const isNameUsed =
    file.name === undefined || [file.name, normalizeProjectName(file.name)].includes(stack)
  const names = [
    ...(isCompose ? driverOptions.map((name) => `networks.driver_opts ${name}`) : []),
    ...keys.filter((key) => !Object.hasOwn(deprecated, key)),
    ...Object.keys(file.services).flatMap((key) => ignoredValues(file, key)),
    ...(isNameUsed ? [] : ['name']),
  ]
  const shown = [...new Set(names)].sort()
  const old = Object.keys(deprecated).filter((name) => keys.includes(name))
  return [
    shown.length === 0 ? '' : `Ignoring unsupported options: ${shown.join(', ')}\n\n`,
    old.length === 0
      ? ''
      : `Ignoring deprecated options:\n\n${old.map((name) => `${name}: ${deprecated[name]}`).join('\n\n')}\n\n`,
    bridges.length === 0 || runsOnEachNode(file)
      ? ''
      : `Using the overlay driver instead of bridge, so that these networks reach all nodes: ${bridges.map(([name]) => name).join(', ')}\n\n`,
  ].join('')
}

function isIgnored(handling: Handling, { rules, edition }: ComposeFile): boolean {
  if (handling === 'edition') return edition === undefined
  return handling === 'ignored' || (handling !== 'applied' && rules !== 'compose')
}

/** Shortens a path pattern for the warning, for example to "build" or "ports.app_protocol". */
function shownPlace(place: string): string {
  return place.replace(/^services\.\*\./, '').replaceAll('.*', '')
}

/** Returns the paths in `value` that match a pattern, in which a * matches any name or list item. */
function placesOf(value: unknown, [key, ...rest]: readonly string[]): readonly DocumentPath[] {
  if (key === undefined) return value === undefined ? [] : [[]]
  if (typeof value !== 'object' || value === null) return []
  return Object.entries(value)
    .filter(([name]) => key === '*' || key === name)
    .flatMap(([name, item]) => placesOf(item, rest).map((place) => [name, ...place]))
}

/** Returns the options that Compose's rules reject. */
export function findUnsupportedOptions(file: ComposeFile): readonly Finding[] {
  if (file.rules !== 'compose') return []
  const keys = keyHandling.flatMap(([path, handling]) =>
    typeof handling === 'string'
      ? []
      : placesOf(file, path.split('.')).map((place) => unsupported(place, handling.remedy)),
  )
  const security = Object.entries(file.services).flatMap(([key, { security_opt: options = [] }]) =>
    options.flatMap((option, index) =>
      parseSecurityOption(option).type === 'unknown'
        ? unsupported(['services', key, 'security_opt', index], securityRemedy(option))
        : [],
    ),
  )
  return [...keys, ...security, ...findBridgeOptions(file)]
}

function unsupported(place: DocumentPath, remedy: string): Finding {
  return { place, message: `${formatPlace(place)} is not supported: ${remedy}` }
}

function securityRemedy(option: string): string {
  return `remove ${JSON.stringify(option)}, or use no-new-privileges, seccomp, label, apparmor:unconfined or "privileged: true"`
}

/**
 * The options of a bridge network that decide who can connect to whom, each with the value that an
 * overlay network matches. The other options, such as the name of the bridge, are ignored.
 */
const bridgeOptions: Readonly<Record<string, readonly [usual: RegExp, remedy: string]>> = {
  enable_icc: [/^(1|t|true)$/i, 'put services that must not reach each other on separate networks'],
  enable_ip_masquerade: [/^(1|t|true)$/i, 'use "internal: true" to block outgoing connections'],
  host_binding_ipv4: [/^0\.0\.0\.0$/, 'write the address in each port, as in "127.0.0.1:80:80"'],
  gateway_mode_ipv4: [/^nat$/, 'remove it, and publish the ports that other machines need'],
  gateway_mode_ipv6: [/^nat$/, 'remove it, and publish the ports that other machines need'],
}

/**
 * Returns the driver options without those of a bridge, which is Compose's default driver. Releases applied
 * an overlay's own options if the file named no driver.
 */
export function appliedOptions(
  { driver, driver_opts: options = {} }: ComposeNetwork,
  { rules }: ComposeFile,
): Labels {
  if (driver === 'bridge') return {}
  if (driver !== undefined || rules !== 'compose') return options
  return pickLabels(options, [mtuOption, encryptedOption, vniOption])
}

function findBridgeOptions({ networks = {} }: ComposeFile): readonly Finding[] {
  return Object.entries(networks).flatMap(([key, { driver_opts: options = {} }]) =>
    Object.entries(bridgeOptions).flatMap(([short, [usual, remedy]]) => {
      const name = `com.docker.network.bridge.${short}`
      const value = options[name]
      if (value === undefined || usual.test(value)) return []
      return unsupported(['networks', key, 'driver_opts', name], remedy)
    }),
  )
}

/**
 * Returns the options of a service that are ignored because of their value, or because of the other
 * options that are set.
 */
function ignoredValues(file: ComposeFile, key: string): readonly string[] {
  const service: ComposeService = file.services[key] ?? {}
  const { cpu_period: period, cpu_quota: quota, deploy, pull_policy: pull = '', restart } = service
  const memory = service.mem_limit ?? deploy?.resources?.limits?.memory
  const exposed = file.edition === undefined ? [] : (service.expose ?? [])
  const isSwarm = file.rules !== 'compose'
  const isBuilt = pull === 'build' && service.build !== undefined && !isSwarm
  const isOtherPull = !isBuilt && !/^(?:|always|missing|if_not_present|never)$/.test(pull)
  const isNo = restart === 'no' && deploy?.restart_policy === undefined
  return [
    ...(restart !== undefined && deploy?.restart_policy !== undefined ? ['restart'] : []),
    // Swarm's rules ignore `restart: no`, because `docker stack` ignores it too. Existing stack files
    // may contain this setting for services that are expected to restart.
    ...(isSwarm && isNo && !isAwaitedToComplete(file, key) ? ['restart no'] : []),
    ...coveredTmpfs(service).map((text) => `tmpfs ${text}`),
    ...(period !== undefined && quota === undefined ? ['cpu_period'] : []),
    ...(service.memswap_limit !== undefined && memory === undefined ? ['memswap_limit'] : []),
    ...exposed.filter((text) => !readPortRange(text)).map((text) => `expose ${text}`),
    ...(!isSwarm && service.mac_address && modeNetworkOf(file, key) ? ['mac_address'] : []),
    ...(isOtherPull ? [`pull_policy ${pull}`] : []),
    ...(service.security_opt ?? [])
      .filter((option) => isSwarm && parseSecurityOption(option).type === 'unknown')
      .map((option) => `security_opt ${option}`),
  ]
}

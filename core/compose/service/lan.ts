// Interprets the keys that concern a service's presence on a LAN.

import { lookUp } from '../../base/look-up.ts'
import { memoized } from '../../base/maps.ts'
import { lanDriver, macOption } from '../../object/lan.ts'
import type { ComposeFile, ComposeService } from '../compose-file.ts'

/** Reports whether the network may be a macvlan network. Only the leader knows an external network. */
export function mayBeLan({ networks }: ComposeFile, key: string): boolean {
  const { driver, external } = lookUp(networks, key) ?? {}
  return driver === lanDriver || external === true
}

export function isOnlyOnLans({ services, networks }: ComposeFile, key: string): boolean {
  const keys = Object.keys(services[key]?.networks ?? {})
  return keys.length > 0 && keys.every((each) => lookUp(networks, each)?.driver === lanDriver)
}

/**
 * Returns the driver option for `mac_address`. As in Compose, the service's own key applies to the network
 * with the highest priority, and then to the first by name.
 */
export function macOptions(
  file: ComposeFile,
  key: string,
  network: string,
): Readonly<Record<string, string>> {
  const { networks = {}, mac_address: common } = file.services[key] ?? {}
  const [first = network] = byPriority(networks)
  const mac = networks[network]?.mac_address || (network === first ? common : undefined)
  return file.rules === 'compose' && mac ? { [macOption]: mac.replaceAll('-', ':') } : {}
}

const byPriority = memoized((networks: NonNullable<ComposeService['networks']>) => {
  const priorityOf = (name: string): number => networks[name]?.priority ?? 0
  return Object.keys(networks)
    .sort()
    .sort((a, b) => priorityOf(b) - priorityOf(a))
})

// Checks the settings that only a macvlan network has (core/object/lan.ts).

import { lanModeOption, lanSettingsOf, parentOption } from '../object/lan.ts'
import type { NetworkSpec } from '../object/network.ts'
import type { Problem } from './problem.ts'
import { invalid } from './problem.ts'

/** Matches the names that the kernel accepts for an interface, as far as they are plain text. */
const interfaceName = /^\w[\w.@-]{0,14}$/

export const lanOptionRules: Readonly<Record<string, (value: string) => string | undefined>> = {
  [parentOption]: (value) =>
    interfaceName.test(value)
      ? undefined
      : `invalid value "${value}": must be the name of an interface, such as eth0, with at most 15 characters`,
  [lanModeOption]: (value) =>
    value === 'bridge' ? undefined : `the mode "${value}" is not supported: use bridge`,
}

export function* checkLanNetwork(spec: NetworkSpec): Generator<Problem, void, undefined> {
  const { parent, pools } = lanSettingsOf(spec)
  if (spec.internal)
    yield invalid(
      'Internal',
      '--internal: a macvlan network is part of the LAN and cannot be internal; use the driver overlay',
    )
  if (spec.configFrom !== undefined) {
    if (spec.ipv6 || spec.ipam.configs.length + Object.keys(spec.driver.options).length > 0)
      yield invalid(
        'ConfigFrom',
        `--config-from: the network takes all its settings from ${spec.configFrom}; remove its subnets and options`,
      )
    return
  }
  if (parent === '')
    yield invalid(
      'Options',
      `--opt: a macvlan network needs the driver option ${parentOption}, which names the node's interface on the LAN, such as eth0`,
    )
  if (!spec.ipam.configs.some(({ subnet }) => subnet?.includes('.')))
    yield invalid(
      'IPAM.Config',
      '--subnet: a macvlan network needs the IPv4 subnet of the LAN, such as 192.168.1.0/24, because Skep does not use DHCP',
    )
  if (spec.ipv6 && !pools.some(({ subnet }) => subnet.includes(':')))
    yield invalid(
      'EnableIPv6',
      '--ipv6: a macvlan network with IPv6 needs the IPv6 subnet of the LAN; add that subnet, or turn IPv6 off',
    )
}

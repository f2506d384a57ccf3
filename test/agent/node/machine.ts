// Builds the addresses of a machine for tests.

import { isExternalInterface } from '../../../agent/base/addresses.ts'
import type { MachineAddresses } from '../../../agent/base/machine-addresses.ts'
import { parseCidr } from '../../../core/base/address.ts'
import { present } from '../../../core/base/assert.ts'

/**
 * Parses a list such as "eth0* 10.0.0.5/24, eth0 ~fd00::5/64". A star marks the interface with the
 * default route of its address's IP version, and a tilde marks an address that must not be advertised.
 */
export function machineOf(text: string): MachineAddresses {
  const rows = ['lo 127.0.0.1/8', ...text.split(', ').filter(Boolean)].map((row) => row.split(' '))
  const routed = (isIp6: boolean): string | undefined =>
    rows
      .find(([name, address]) => name?.endsWith('*') && address?.includes(':') === isIp6)?.[0]
      ?.slice(0, -1)
  return {
    defaultRouteInterface: routed(false),
    defaultRouteInterface6: routed(true),
    all: rows.map(([name = '', address = ''], index) => ({
      host: address.replace(/^~|\/.*/g, ''),
      cidr: present(parseCidr(address.replace('~', '')), address),
      interfaceName: name.replace('*', ''),
      interfaceIndex: index + 1,
      isOnSharedLink: isExternalInterface(name),
      isAdvertisable: !address.startsWith('~'),
    })),
  }
}

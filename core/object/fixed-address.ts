// Parses the label that gives the only task of a service fixed addresses on its networks. Each
// address applies to the network whose subnet contains it. A global service can have one on a LAN.
//
//   skep.address  172.22.1.254,fd00::fe

import { formatIp, parseIp } from '../base/address.ts'
import type { Labels } from './meta.ts'
import type { ServiceMode } from './service.ts'
import { isGlobal } from './service.ts'

export const addressLabel = 'skep.address'

/**
 * An auxiliary address of a network whose name has this prefix is reserved for the label. A stack
 * uses such addresses, so that its other services cannot take an address before its owner exists.
 */
export const reservedForLabel = `${addressLabel}.`

/** Returns the valid addresses of the label, sorted and in canonical form. */
export function fixedAddressesOf(labels: Labels): readonly string[] {
  return itemsOf(labels[addressLabel] ?? '')
    .flatMap((text) => parseIp(text) ?? [])
    .map(formatIp)
    .sort()
}

/** Returns why a service in this mode cannot have this value of the label, or undefined if it can. */
export function addressLabelFault(value: string, mode: ServiceMode): string | undefined {
  const invalid = itemsOf(value).find((text) => parseIp(text) === undefined)
  if (invalid !== undefined) {
    return `"${invalid}" is not an IP address: write addresses such as 10.0.1.5, separated by commas`
  }
  return hasOneTask(mode) || isGlobal(mode) ? undefined : sharedAddressText(value)
}

export function sharedAddressText(address: string): string {
  return `only one task can have the address ${address}: run one replica, or remove the fixed address`
}

export function hasOneTask(mode: ServiceMode): boolean {
  return (
    (mode.type === 'replicated' && mode.replicas <= 1) ||
    (mode.type === 'replicated-job' && mode.maxConcurrent <= 1)
  )
}

function itemsOf(value: string): readonly string[] {
  return value === '' ? [] : value.split(',').map((text) => text.trim())
}

// Checks that a service can have the fixed addresses that its label requests.

import { parseCidr, parseIp } from '../base/address.ts'
import { CodedError } from '../base/error.ts'
import type { ServiceId } from '../base/id.ts'
import { addressLabel, fixedAddressesOf, sharedAddressText } from '../object/fixed-address.ts'
import { isLanNetwork, visiblePools } from '../object/lan.ts'
import type { Network } from '../object/network.ts'
import type { ServiceSpec } from '../object/service.ts'
import { isGlobal } from '../object/service.ts'
import type { View } from '../store/view.ts'
import { contains, findAddressUser, isHost } from './addresses.ts'
import { checkLanService } from './lan-services.ts'

/** Throws `invalid-argument` or `conflict`. `id` is undefined for a new service. */
export function checkFixedAddresses(
  view: View,
  spec: ServiceSpec,
  id: ServiceId | undefined,
): void {
  checkLanService(view, spec, id)
  const networks = spec.task.networks.flatMap(({ target }) => view.get('network', target) ?? [])
  const pools = networks.flatMap((network) =>
    visiblePools(network).flatMap(({ subnet: text = '' }) => {
      const subnet = parseCidr(text)
      return subnet === undefined ? [] : [{ network, subnet, text }]
    }),
  )
  const used = new Set<(typeof pools)[number]>()
  for (const address of fixedAddressesOf(spec.labels)) {
    const pool = pools.find(({ subnet }) => contains(subnet, address))
    const configured = networks.find((each) => each.spec.configFrom !== undefined)
    if (pool === undefined && configured !== undefined) {
      checkFree(view, configured, { address, id })
      continue
    }
    if (isGlobal(spec.mode) && pool !== undefined && !isLanNetwork(pool.network.spec))
      throw invalid(sharedAddressText(address))
    if (pool === undefined) {
      const known = pools.map(({ network, text }) => `${text} of ${network.spec.name}`).join(', ')
      const remedy =
        known === '' ? 'attach the service to an overlay network' : `use an address in ${known}`
      throw invalid(`no network of the service contains ${address}: ${remedy}`)
    }
    const ip = parseIp(address)
    if (ip === undefined || !isHost(pool.subnet, ip)) {
      throw invalid(`${address} is not a host address in ${pool.text}: choose another address`)
    }
    if (used.has(pool)) throw invalid(`a task can have only one address in ${pool.text}`)
    used.add(pool)
    checkFree(view, pool.network, { address, id })
  }
}

function checkFree(
  view: View,
  network: Network,
  { address, id }: { readonly address: string; readonly id: ServiceId | undefined },
): void {
  const user = findAddressUser(view, network, { address, except: id })
  if (user === undefined) return
  const text = `label ${addressLabel}: ${address} on network ${network.spec.name} is in use by ${user}: choose another address`
  throw new CodedError('conflict', text)
}

function invalid(text: string): CodedError {
  return new CodedError('invalid-argument', `label ${addressLabel}: ${text}`)
}

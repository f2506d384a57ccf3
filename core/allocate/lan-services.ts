// Checks the services that use macvlan networks or choose a MAC address (core/object/lan.ts).

import { CodedError } from '../base/error.ts'
import type { ServiceId } from '../base/id.ts'
import { addressLabel, fixedAddressesOf, hasOneTask } from '../object/fixed-address.ts'
import { chosenMacOf, isLanNetwork, macOption, visiblePools } from '../object/lan.ts'
import type { Network } from '../object/network.ts'
import { isLocalNetwork } from '../object/node-scope.ts'
import type { Service, ServiceSpec, TaskSpec } from '../object/service.ts'
import { isGlobal, isHostMode } from '../object/service.ts'
import { hasComposeRules } from '../object/stack.ts'
import { portsOf } from '../spec/bound-ports.ts'
import type { View } from '../store/view.ts'
import { isOnNetwork } from './addresses.ts'
import { endpointMac } from './mac.ts'

export function lanNetworksOf(view: View, { networks }: TaskSpec): readonly Network[] {
  return networks
    .flatMap(({ target }) => view.get('network', target) ?? [])
    .filter(({ spec }) => isLanNetwork(spec))
}

/** As under Compose, a service that is only on the LAN leaves the ports of its node free. */
export function ignoresPorts(view: View, { labels, task }: ServiceSpec): boolean {
  const count = lanNetworksOf(view, task).length
  return hasComposeRules(labels) && count > 0 && count === task.networks.length
}

/** Throws `invalid-argument` or `conflict`. `id` is undefined for a new service. */
export function checkLanService(view: View, spec: ServiceSpec, id: ServiceId | undefined): void {
  for (const attachment of spec.task.networks) checkMac(view, spec, { attachment, id })
  const [network] = lanNetworksOf(view, spec.task)
  if (network === undefined) return
  const subject = `service ${spec.name} is on the macvlan network ${network.spec.name}`
  if (!hasOneTask(spec.mode) && !isGlobal(spec.mode))
    throw refusal(
      `${subject}, which allows one replica or one task on each node: run 1 replica, or make the service global`,
    )
  const port = portsOf(spec).find(isHostMode)
  if (port !== undefined && !ignoresPorts(view, spec))
    throw refusal(
      `${subject}, so it cannot publish port ${port.targetPort} in host mode: use its address on the LAN, or ingress mode`,
    )
}

function checkMac(
  view: View,
  { mode, labels }: ServiceSpec,
  {
    attachment,
    id,
  }: { readonly attachment: TaskSpec['networks'][number]; readonly id: ServiceId | undefined },
): void {
  const [text, mac] = [attachment.driverOptions?.[macOption], chosenMacOf(attachment)]
  if (text === undefined) return
  if (mac === undefined)
    throw refusal(
      `"${text}" is not a unicast MAC address: write six bytes with an even first byte, such as 02:00:00:00:00:01`,
    )
  const network = view.get('network', attachment.target)
  if (network === undefined)
    throw refusal(
      `the MAC address ${mac} cannot be set on network ${attachment.target}: use a cluster network`,
    )
  if (!hasOneTask(mode) && !(isGlobal(mode) && isLocalNetwork(network.spec)))
    throw refusal(
      `only one task on network ${network.spec.name} can have the MAC address ${mac}: run one replica, or remove the address`,
    )
  const subnets = network.ipam.flatMap(({ subnet }) => subnet ?? [])
  const isRival = (other: Service): boolean =>
    other.id !== id &&
    other.spec.task.networks.some((each) => each.target === network.id && chosenMacOf(each) === mac)
  const rival = view.all('service').find(isRival)
  if (rival !== undefined)
    throw new CodedError(
      'conflict',
      `the MAC address ${mac} is in use by service ${rival.spec.name}: choose another`,
    )
  const addresses = fixedAddressesOf(labels).filter((each) => isOnNetwork(network, each))
  if (!isLanNetwork(network.spec) && endpointMac({ addresses, subnets }, mac) !== mac)
    throw refusal(
      `the MAC address ${mac} belongs to an IP address of network ${network.spec.name}: choose one that does not begin with 02:42`,
    )
}

/** Warns about an address that the LAN's DHCP server may hand out later. */
export function lanWarnings(view: View, spec: ServiceSpec): readonly string[] {
  if (fixedAddressesOf(spec.labels).length > 0) return []
  return lanNetworksOf(view, spec.task).flatMap((network) => {
    const [pool] = visiblePools(network)
    if (pool === undefined || pool.range !== undefined) return []
    return `Service ${spec.name} takes the first unused address of ${pool.subnet}, which a DHCP server may give to another device later. Give network ${network.spec.name} an IP range, or the service a fixed address with the label ${addressLabel} or, under Compose's rules, ipv4_address.`
  })
}

function refusal(text: string): CodedError {
  return new CodedError('invalid-argument', text)
}

// The finding with which a node reports that only IPv6 has a default route. Released managers store
// findings, whereas they would drop a new field. Managers recognize the text, so it must not change.

import type { Finding, Node } from './node.ts'

export const ip6OnlyFinding: Finding = {
  level: 'limit',
  text: 'only IPv6 has a default route, so containers reach other hosts only through a network with IPv6',
  remedy: 'agent network create --driver overlay --ipv6 NAME',
}

export function isIp6Only({ description }: Node): boolean {
  return description?.findings?.some(({ text }) => text === ip6OnlyFinding.text) === true
}

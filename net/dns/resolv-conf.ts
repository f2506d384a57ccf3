// Parses and formats the resolvers and search domains of resolv.conf(5).
//
// Resolvers on loopback, such as systemd-resolved's 127.0.0.53, are kept. Containers cannot reach
// them, but the agent can, because it sends queries from the host's namespace.

import { formatIp, parseIp } from '../../core/base/address.ts'
import { foldName, isDnsName } from './message.ts'

/**
 * The maximum number of resolvers that are kept. This is more than enough, because the C library
 * uses only 3.
 */
const resolversMax = 8
/** The maximum number of search domains that are kept. */
const searchMax = 32

export interface ResolvConf {
  /**
   * The resolver addresses in order, without duplicates. The zone of an IPv6 address
   * ("fe80::1%eth0") is kept.
   */
  readonly resolvers: readonly string[]
  /** The search domains, in lower case and without trailing dots. */
  readonly search: readonly string[]
}

/**
 * Parses the `nameserver`, `search` and `domain` lines. Invalid values are ignored, as they are by
 * the C library.
 */
export function parseResolvConf(text: string): ResolvConf {
  const resolvers: string[] = []
  let search: readonly string[] = []
  for (const line of text.split('\n')) {
    const [word, ...values] = line.trim().split(/\s+/)
    if (word === 'nameserver') resolvers.push(...values.slice(0, 1).flatMap(normalAddress))
    // The last `search` or `domain` line wins.
    if (word === 'search' || word === 'domain') search = normalDomains(values)
  }
  return { resolvers: [...new Set(resolvers)].slice(0, resolversMax), search }
}

/** Returns the text of a container's resolv.conf. */
export function formatResolvConf({
  resolvers,
  search,
  options,
}: ResolvConf & { readonly options: readonly string[] }): string {
  return [
    ...(search.length === 0 ? [] : [`search ${search.join(' ')}`]),
    ...resolvers.map((resolver) => `nameserver ${resolver}`),
    ...(options.length === 0 ? [] : [`options ${options.join(' ')}`]),
    '',
  ].join('\n')
}

/**
 * Converts search domains to lower case and removes trailing dots. Drops duplicates, invalid names
 * and ".".
 */
export function normalDomains(domains: readonly string[]): readonly string[] {
  const names = domains.map((domain) => foldName(domain.replace(/\.$/, ''))).filter(isDnsName)
  return [...new Set(names)].slice(0, searchMax)
}

function normalAddress(text: string): readonly string[] {
  const [address = '', zone, ...rest] = text.split('%')
  const ip = parseIp(address)
  if (ip === undefined || rest.length > 0) return []
  if (zone === undefined) return [formatIp(ip)]
  return ip.version === 6 && /^[\w.-]+$/.test(zone) ? [`${formatIp(ip)}%${zone}`] : []
}

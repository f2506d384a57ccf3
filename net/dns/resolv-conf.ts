// The host's resolv.conf(5): whom it asks, and what it puts behind short names. Pure.
//
// A resolver on loopback is as good as any: the agent asks from the host's own namespace, where a
// stub such as systemd-resolved's 127.0.0.53 answers. Only containers could not reach it.

import { formatIp, parseIp } from '../../core/base/address.ts'
import { foldName, isDnsName } from './message.ts'

/** More than the C library ever reads (3). */
const resolversMax = 8
/** As many as it takes. */
const searchMax = 32

export interface ResolvConf {
  /** Addresses, in order, each once. A zone behind an IPv6 address ("fe80::1%eth0") is kept. */
  readonly resolvers: readonly string[]
  /** Domains, folded, without dots at their ends. */
  readonly search: readonly string[]
}

/** What a host without the file has. */
export const noResolvConf: ResolvConf = { resolvers: [], search: [] }

/** Reads the lines that matter; what is wrong in them is left out, as the C library does. */
export function parseResolvConf(text: string): ResolvConf {
  const resolvers: string[] = []
  let search: readonly string[] = []
  for (const line of text.split('\n')) {
    const [word, ...values] = line.trim().split(/\s+/)
    if (word === 'nameserver') resolvers.push(...values.slice(0, 1).flatMap(normalAddress))
    // The last of these lines counts.
    if (word === 'search' || word === 'domain') search = normalDomains(values)
  }
  return { resolvers: [...new Set(resolvers)].slice(0, resolversMax), search }
}

/** The file of a container. */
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

/** A list of domains as questions end in them; "." and what is none are left out. */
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

// Parses the short syntax for published ports, which both flags and Compose files use.
//
//   80   8080:80   8080-8082:80-82/udp   127.0.0.1:53:5353/udp   9000-9010:80

import { parseIp } from '../base/address.ts'
import { CodedError } from '../base/error.ts'

/** One container port. If `published` is absent, the cluster chooses the published port. */
export interface ShortPort {
  readonly protocol: string
  readonly target: number
  readonly published?: number
}

export interface ShortPorts {
  /** The host address to listen on, or an empty string if none is given. */
  readonly ip: string
  readonly ports: readonly ShortPort[]
}

const protocols = ['tcp', 'udp', 'sctp']

/**
 * Parses the short port syntax. A range produces several ports. Throws `invalid-argument` with
 * Docker's message.
 */
export function parseShortPorts(text: string): ShortPorts {
  const parts = text.split(':')
  const [targets = '', after = ''] = cutOnce(parts.at(-1) ?? '', '/')
  const hostPorts = parts.at(-2) ?? ''
  const ip = parts
    .slice(0, -2)
    .join(':')
    .replace(/^\[(.*)\]$/, '$1')
  if (targets === '') throw invalid(`no port specified: ${text}<empty>`)
  const protocol = (after === '' ? 'tcp' : after).toLowerCase()
  if (!protocols.includes(protocol)) throw invalid(`invalid proto: ${after.toLowerCase()}`)
  if (ip !== '' && parseIp(ip) === undefined) throw invalid(`invalid IP address: ${ip}`)
  const target = portRange(targets, 'containerPort')
  const published = hostPorts === '' ? undefined : portRange(hostPorts, 'hostPort')
  if (published !== undefined && published.count !== target.count && target.count !== 1) {
    throw invalid(
      `invalid ranges specified for container and host Ports: ${targets} and ${hostPorts}`,
    )
  }
  const count = Math.max(target.count, published?.count ?? 0)
  const ports = Array.from({ length: count }, (_, at) => ({
    protocol,
    target: target.first + (target.count === 1 ? 0 : at),
    ...(published === undefined ? {} : { published: published.first + at }),
  }))
  return { ip, ports }
}

interface Range {
  readonly first: number
  readonly count: number
}

function portRange(text: string, what: 'containerPort' | 'hostPort'): Range {
  const [before = '', after = before] = cutOnce(text, '-')
  const [first, last] = [before, after].map((port) => (/^[-+]?\d+$/.test(port) ? Number(port) : -1))
  if (first === undefined || last === undefined || first < 0 || last > 65_535 || last < first) {
    throw invalid(`invalid ${what}: ${text}`)
  }
  return { first, count: last - first + 1 }
}

function cutOnce(text: string, separator: string): readonly string[] {
  const at = text.indexOf(separator)
  return at < 0 ? [text] : [text.slice(0, at), text.slice(at + 1)]
}

function invalid(message: string): CodedError {
  return new CodedError('invalid-argument', message)
}

// Parses --publish values: `8080:80`, `8080-8082:80/udp`, `127.0.0.1:8080:80`, or
// `published=8080,target=80,protocol=tcp,mode=host,host_ip=127.0.0.1`.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { parseHostAddress } from '../../../core/spec/bound-ports.ts'
import { parseShortPorts } from '../../../core/spec/short-ports.ts'
import type { PortJson } from '../api-json.ts'
import { parseCsv } from './csv.ts'
import { invalid } from './invalid.ts'
import { cut } from './key-value.ts'
import { parseUint } from './number.ts'

/** Parses one --publish value. A range produces several ports. Throws `invalid-argument`. */
export function parsePorts(text: string): readonly PortJson[] {
  return /\w+=\w+(,\w+=\w+)*/.test(text) ? [longForm(text)] : shortForm(text)
}

function longForm(text: string): PortJson {
  let port: PortJson = { Protocol: 'tcp', PublishMode: 'ingress' }
  for (const field of parseCsv(text)) {
    const { before: key, after: value, isCut } = cut(field.toLowerCase(), '=')
    if (!isCut || key === '') throw invalid(`invalid field: ${field}`)
    port = { ...port, ...longField(key, value) }
  }
  if ((port.TargetPort ?? 0) === 0) throw invalid("missing mandatory field 'target'")
  return port
}

function longField(key: string, value: string): PortJson {
  switch (key) {
    case 'protocol':
      if (!protocols.includes(value)) throw invalid(`invalid protocol value '${value}'`)
      return { Protocol: value }
    case 'mode':
      if (value !== 'ingress' && value !== 'host') {
        throw invalid(`invalid publish mode value (${value}): must be either 'ingress' or 'host'`)
      }
      return { PublishMode: value }
    case 'host_ip':
      return { HostIp: parseHostAddress(value) }
    case 'target':
      return { TargetPort: portNumber(value, 'target') }
    case 'published':
      return { PublishedPort: portNumber(value, 'published') }
    default:
      throw invalid(`invalid field key: ${key}`)
  }
}

const protocols = ['tcp', 'udp', 'sctp']

function portNumber(text: string, what: string): number {
  try {
    return parseUint(text, { base: 10, bits: 16 })
  } catch (error) {
    const why = error instanceof CodedError ? error.detail['why'] : ''
    throw invalid(`invalid ${what} port (${text}): value must be an integer: ${why}`)
  }
}

function shortForm(text: string): readonly PortJson[] {
  const { ip, ports } = parseShortPorts(text)
  return ports.map(({ protocol, target, published }) => ({
    Protocol: protocol,
    TargetPort: target,
    ...defined({ PublishedPort: published }),
    PublishMode: 'ingress',
    ...(ip === '' ? {} : { HostIp: parseHostAddress(ip) }),
  }))
}

/** Formats a port as the key that Docker uses to compare ports, such as "8080:80/tcp/ingress". */
export function formatPort(port: PortJson): string {
  return `${port.PublishedPort ?? 0}:${port.TargetPort ?? 0}/${port.Protocol ?? ''}/${port.PublishMode ?? ''}${port.HostIp === undefined ? '' : `/${port.HostIp}`}`
}

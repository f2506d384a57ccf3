// Parses the flags of cluster commands: listen addresses, address pools and external certificate
// authorities.

import { formatCidr, parseCidr } from '../../../core/base/address.ts'
import type { ExternalCaJson } from '../api-json.ts'
import { parseCsv } from './csv.ts'
import { invalid } from './invalid.ts'
import { cut } from './key-value.ts'

/** The address on which a node listens by default. */
const defaultListenAddress = '0.0.0.0:2377'

/** Parses `host[:port]` and returns `host:port`. A missing host or port gets its default. */
export function parseNodeAddress(text: string): string {
  const bare = text.replace(/^tcp:\/\//, '')
  if (text === '' || text === 'tcp://') return defaultListenAddress
  if (bare.includes('://') || bare === '') throw invalid(`invalid proto, expected tcp: ${text}`)
  const parts = /^(\[[^\]]*\]|[^:]*)(?::(\d*))?$/.exec(bare)
  const port = Number(parts?.[2] || '2377')
  if (parts === null || port > 65535) throw invalid(`invalid bind address format: ${text}`)
  return `${parts[1] || '0.0.0.0'}:${port}`
}

/** Throws if the text is not a valid listen address. */
export function checkNodeAddress(text: string): void {
  parseNodeAddress(text)
}

/** Throws if any item of the comma-separated list is not a CIDR range. */
export function checkAddressRange(text: string): void {
  parseAddressRanges(text)
}

/** Parses a list of CIDR ranges such as `10.0.0.0/8,172.16.0.0/12`. */
export function parseAddressRanges(text: string): readonly string[] {
  return parseCsv(text).map((part) => {
    const range = parseCidr(part.trim())
    if (range === undefined) throw invalid(`invalid string being converted to CIDR: ${part}`)
    return formatCidr(range)
  })
}

/**
 * Parses `protocol=cfssl,url=https://...`. The `cacert` key names a file, which the caller must
 * read.
 */
export function parseExternalCa(text: string): ExternalCaJson & { readonly caFile?: string } {
  let ca: ExternalCaJson & { readonly caFile?: string } = { Options: {} }
  for (const field of parseCsv(text)) {
    const { before: key, after: value, isCut } = cut(field, '=')
    if (!isCut) throw invalid(`invalid field '${field}' must be a key=value pair`)
    const lower = key.toLowerCase()
    if (lower === 'protocol') {
      if (value.toLowerCase() !== 'cfssl') {
        throw invalid(`unrecognized external CA protocol ${value}`)
      }
      ca = { ...ca, Protocol: 'cfssl' }
    } else if (lower === 'url') ca = { ...ca, URL: value }
    else if (lower === 'cacert') ca = { ...ca, caFile: value }
    else ca = { ...ca, Options: { ...ca.Options, [key]: value } }
  }
  if (ca.Protocol === undefined) {
    throw invalid('the external-ca option needs a protocol= parameter')
  }
  if (ca.URL === undefined) throw invalid('the external-ca option needs a url= parameter')
  return ca
}

/** Throws if the text is not a valid --external-ca value. */
export function checkExternalCa(text: string): void {
  parseExternalCa(text)
}

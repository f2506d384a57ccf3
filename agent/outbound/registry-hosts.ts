// How a host may be spoken to, by dockerd's rules: with whose certificate, with which of our own, and whether
// without TLS. That is only for this machine and for registries that the operator has listed.
//
//   certs.d/reg.example:5000/ca.crt                     signs for that registry
//   certs.d/reg.example:5000/client.cert, client.key    who we are

import { readdirSync, readFileSync } from 'node:fs'
import type { SecureContext } from 'node:tls'
import { containsIp, type Ip, isLoopback, parseCidr, parseIp } from '../../core/base/address.ts'
import { CodedError, reasonOf, shortReasonOf } from '../../core/base/error.ts'
import { startWorker } from '../../net/base/assets.ts'
import { placeOf } from './proxy-rules.ts'

/** Where Docker looks for certificates of private registries. */
export const certificatesDirectory = '/etc/docker/certs.d'

export interface HostTrust {
  /** Without TLS, or with a certificate of anybody. */
  readonly isInsecure: boolean
  /**
   * For a name that is trusted for the addresses that it has now: no other may be connected to, or whoever
   * answers for DNS could say first this and then that.
   */
  readonly addresses?: readonly string[]
}

/** `isDialled`: we look up its name ourselves, no proxy does. Throws what the look-up fails by. */
export async function trustOf(
  url: URL,
  { insecure, isDialled }: { readonly insecure: readonly string[]; readonly isDialled: boolean },
): Promise<HostTrust> {
  const { host, port } = placeOf(url)
  const bracketed = url.hostname
  // Without a port it is listed for the usual one.
  const names = [`${bracketed}:${port}`, ...(url.port === '' ? [bracketed] : [])]
  if (host === 'localhost' || names.some((name) => insecure.includes(name))) {
    return { isInsecure: true }
  }
  const subnets = insecure.flatMap((each) => parseCidr(each) ?? [])
  const isListed = (ip: Ip | undefined): boolean =>
    ip !== undefined && (isLoopback(ip) || subnets.some((subnet) => containsIp(subnet, ip)))
  const own = parseIp(host)
  if (own !== undefined) return { isInsecure: isListed(own) }
  // Whoever answers for DNS could otherwise put his own machine in Docker Hub's place.
  if (!isDialled || host.endsWith('.docker.io')) return { isInsecure: false }
  const { lookup } = await import('node:dns/promises')
  const found = (await lookup(host, { all: true })).map(({ address }) => address)
  const addresses = found.filter((address) => isListed(parseIp(address)))
  return addresses.length === 0 ? { isInsecure: false } : { isInsecure: true, addresses }
}

/**
 * Node's own list of authorities, this machine's, and what the operator has given for this registry. Throws
 * invalid-argument for files that do not belong together, or cannot be read.
 */
export async function secureContextFor(
  url: URL,
  { directory, isInsecure }: { readonly directory: string; readonly isInsecure: boolean },
): Promise<SecureContext> {
  const { createSecureContext } = await import('node:tls')
  const { ca, cert, key } = givenFor(url, directory)
  // Where any certificate will do, nobody has to be asked.
  const authorities = isInsecure ? [] : await readAuthorities()
  try {
    return createSecureContext({
      ca: [...authorities, ...ca],
      ...(cert.length === 0 ? {} : { cert: [...cert], key: [...key] }),
    })
  } catch (cause) {
    const text = `certificates of ${directory}/${url.host} cannot be used: ${reasonOf(cause)}`
    throw new CodedError('invalid-argument', text, { cause })
  }
}

function readAuthorities(): Promise<readonly string[]> {
  return new Promise((resolve, reject) => {
    const worker = startWorker('agent/outbound/authorities.worker.ts')
    worker.once('message', resolve)
    worker.once('error', reject)
    worker.once('exit', () => reject(new CodedError('internal', 'no authorities could be read')))
  })
}

interface GivenFiles {
  readonly ca: readonly string[]
  readonly cert: readonly string[]
  readonly key: readonly string[]
}

/** A folder may be named with the usual port or without it. */
function givenFor(url: URL, directory: string): GivenFiles {
  const { port } = placeOf(url)
  const directories = new Set(
    [url.host, `${url.hostname}:${port}`].map((name) => `${directory}/${name}`),
  )
  const all = [...directories].map(readGiven)
  return {
    ca: all.flatMap(({ ca }) => ca),
    cert: all.flatMap(({ cert }) => cert),
    key: all.flatMap(({ key }) => key),
  }
}

function readGiven(directory: string): GivenFiles {
  const names = namesIn(directory)
  const read = (name: string): string => {
    if (!names.includes(name)) {
      const text = `${directory} lacks ${name}: a client's certificate is NAME.cert with its NAME.key, and that of an authority ends in .crt`
      throw new CodedError('invalid-argument', text)
    }
    try {
      return readFileSync(`${directory}/${name}`, 'utf8')
    } catch (cause) {
      const text = `the certificate ${directory}/${name} cannot be read: ${shortReasonOf(cause)}`
      throw new CodedError('invalid-argument', text, { cause })
    }
  }
  const ending = (end: string): readonly string[] => names.filter((name) => name.endsWith(end))
  const pairs = new Set(
    [...ending('.cert'), ...ending('.key')].map((name) => name.replace(/\.\w+$/, '')),
  )
  return {
    ca: ending('.crt').map(read),
    cert: [...pairs].map((name) => read(`${name}.cert`)),
    key: [...pairs].map((name) => read(`${name}.key`)),
  }
}

function namesIn(directory: string): readonly string[] {
  try {
    return readdirSync(directory)
  } catch {
    return []
  }
}

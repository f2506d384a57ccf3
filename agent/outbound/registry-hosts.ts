// Determines the TLS settings for a host according to dockerd's rules: the trusted CAs, the client
// certificate, and whether plain HTTP is allowed. Plain HTTP is allowed only for this machine and
// for registries that the operator has listed.
//
//   certs.d/reg.example:5000/ca.crt                     the CA certificate for that registry
//   certs.d/reg.example:5000/client.cert, client.key    the client certificate and its key

import { readdir, readFile } from 'node:fs/promises'
import type { SecureContext } from 'node:tls'
import { containsIp, type Ip, isLoopback, parseCidr, parseIp } from '../../core/base/address.ts'
import { CodedError, reasonOf, shortReasonOf } from '../../core/base/error.ts'
import { readAuthorities } from './authorities.ts'
import { hostAndPortOf } from './proxy-rules.ts'

/** Where Docker looks for certificates of private registries. */
export const certificatesDirectory = '/etc/docker/certs.d'

/**
 * The TLS contexts by their certificates. A context parses all CAs and takes about a megabyte, and a
 * node that is offline asks for one whenever it starts a task.
 */
const contexts = new Map<string, SecureContext>()
const contextsMax = 4
let authoritiesRead: Promise<readonly string[]> | undefined

export interface HostTrust {
  /** Whether plain HTTP and unverified certificates are allowed. */
  readonly isInsecure: boolean
  /**
   * Set if insecure connections to the host are allowed only because of the IP addresses that its
   * name currently resolves to. Connections must then use exactly these addresses, which prevents
   * DNS rebinding.
   */
  readonly addresses?: readonly string[]
}

/**
 * Decides whether plain HTTP and unverified certificates are allowed for a host. `isDialled` means
 * that the agent, not a proxy, resolves the host name. Throws if the DNS lookup fails.
 */
export async function trustOf(
  url: URL,
  { insecure, isDialled }: { readonly insecure: readonly string[]; readonly isDialled: boolean },
): Promise<HostTrust> {
  const { host, port } = hostAndPortOf(url)
  const bracketed = url.hostname
  // An insecure registry that is listed without a port matches only the default port.
  const names = [`${bracketed}:${port}`, ...(url.port === '' ? [bracketed] : [])]
  if (host === 'localhost' || names.some((name) => insecure.includes(name))) {
    return { isInsecure: true }
  }
  const subnets = insecure.flatMap((each) => parseCidr(each) ?? [])
  const isListed = (ip: Ip | undefined): boolean =>
    ip !== undefined && (isLoopback(ip) || subnets.some((subnet) => containsIp(subnet, ip)))
  const own = parseIp(host)
  if (own !== undefined) return { isInsecure: isListed(own) }
  // Docker Hub is never treated as insecure. Otherwise an attacker could impersonate Docker Hub by
  // forging a DNS response.
  if (!isDialled || host.endsWith('.docker.io')) return { isInsecure: false }
  const { lookup } = await import('node:dns/promises')
  const found = (await lookup(host, { all: true })).map(({ address }) => address)
  const addresses = found.filter((address) => isListed(parseIp(address)))
  return addresses.length === 0 ? { isInsecure: false } : { isInsecure: true, addresses }
}

/**
 * Builds a TLS context from Node's CAs, the machine's CAs and the files configured for this host.
 * Throws `invalid-argument` if the files are unreadable or do not match.
 */
export async function secureContextFor(
  url: URL,
  trust: {
    readonly directory: string
    readonly isInsecure: boolean
    readonly trustedRoots?: string
  },
): Promise<SecureContext> {
  const { directory, isInsecure, trustedRoots } = trust
  const { createSecureContext } = await import('node:tls')
  const { ca, cert, key } = await givenFor(url, directory)
  // The CAs need not be loaded if certificates are not verified.
  const authorities = isInsecure ? [] : await machineAuthorities()
  const inputs = JSON.stringify([isInsecure, ca, cert, key, trustedRoots])
  try {
    const context =
      contexts.get(inputs) ??
      createSecureContext({
        ca: [...authorities, ...ca, ...(trustedRoots === undefined ? [] : [trustedRoots])],
        ...(cert.length === 0 ? {} : { cert: [...cert], key: [...key] }),
      })
    // The map is in the order of use, so only the least recently used context is dropped.
    contexts.delete(inputs)
    contexts.set(inputs, context)
    for (const old of [...contexts.keys()].slice(0, -contextsMax)) contexts.delete(old)
    return context
  } catch (cause) {
    const text = `the certificates in ${directory}/${url.host} cannot be used: ${reasonOf(cause)}`
    throw new CodedError('invalid-argument', text, { cause })
  }
}

/** Reads the machine's CAs once, because they are in several hundred files. */
function machineAuthorities(): Promise<readonly string[]> {
  authoritiesRead ??= readAuthorities().catch((error: unknown) => {
    authoritiesRead = undefined
    throw error
  })
  return authoritiesRead
}

interface GivenFiles {
  readonly ca: readonly string[]
  readonly cert: readonly string[]
  readonly key: readonly string[]
}

/**
 * Reads the certificates configured for a host. The directory name may include or omit the default
 * port.
 */
async function givenFor(url: URL, directory: string): Promise<GivenFiles> {
  const { port } = hostAndPortOf(url)
  const directories = new Set(
    [url.host, `${url.hostname}:${port}`].map((name) => `${directory}/${name}`),
  )
  const all = await Promise.all([...directories].map(readGiven))
  return {
    ca: all.flatMap(({ ca }) => ca),
    cert: all.flatMap(({ cert }) => cert),
    key: all.flatMap(({ key }) => key),
  }
}

async function readGiven(directory: string): Promise<GivenFiles> {
  const names = await readdir(directory).catch((): string[] => [])
  const read = async (name: string): Promise<string> => {
    if (!names.includes(name)) {
      const text = `${directory} lacks ${name}: a client certificate needs both NAME.cert and NAME.key, and a CA certificate must end in .crt`
      throw new CodedError('invalid-argument', text)
    }
    try {
      return await readFile(`${directory}/${name}`, 'utf8')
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
    ca: await Promise.all(ending('.crt').map(read)),
    cert: await Promise.all([...pairs].map((name) => read(`${name}.cert`))),
    key: await Promise.all([...pairs].map((name) => read(`${name}.key`))),
  }
}

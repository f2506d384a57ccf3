// Translates the error codes of the kernel and of Node into readable descriptions, so that users do
// not need to know names such as ECONNREFUSED.

const system: Readonly<Record<string, string>> = {
  ENOTFOUND: 'host name not found',
  EAI_AGAIN: 'no DNS server responded',
  ECONNREFUSED: 'connection refused',
  ECONNRESET: 'the connection was closed',
  EPIPE: 'the connection was closed',
  UND_ERR_SOCKET: 'the connection was closed',
  ENETUNREACH: 'network is unreachable',
  EHOSTUNREACH: 'no route to host',
  ETIMEDOUT: 'connection timed out',
  ENOENT: 'no such file or directory',
  ENOTDIR: 'not a directory',
  EACCES: 'permission denied',
  EPERM: 'operation not permitted',
  EISDIR: 'is a directory',
  EEXIST: 'file already exists; choose another name',
  ENOTEMPTY: 'the directory is not empty',
  ELOOP: 'too many symbolic links',
  EXDEV: 'the source and destination are on different file systems',
  ENOSPC: 'no space left on the disk',
  EDQUOT: 'disk quota exceeded',
  EROFS: 'the file system is read-only',
  EIO: 'input/output error; check the disk',
  ENOMEM: 'out of memory',
  EMFILE: 'too many open files',
  ENFILE: 'too many open files on this machine',
  EBUSY: 'device or resource busy',
  ETXTBSY: 'the executable is in use by a running program',
  EADDRINUSE: 'address already in use',
  EADDRNOTAVAIL: 'the address is not assigned to this machine',
  ENODEV: 'no such device',
  ENXIO: 'no such device',
  ENOSYS: 'not implemented by the kernel',
  ENOTSUP: 'operation not supported',
  EINVAL: 'invalid argument',
}

/**
 * Descriptions of connection failures, each with a suggested fix. The host name is put in front of
 * the text.
 */
const unreached: Readonly<Record<string, string>> = {
  ENOTFOUND: 'was not found in DNS; check the name and /etc/resolv.conf',
  EAI_AGAIN: 'could not be resolved: no DNS server responded; check /etc/resolv.conf',
  ECONNREFUSED: 'refuses connections: check that it is running and that the port is correct',
  ECONNRESET: 'closed the connection without responding: check its log',
  ENETUNREACH:
    'is unreachable: there is no route to its network; check the network of this machine',
  EHOSTUNREACH: 'is unreachable: there is no route to the host; check the network of this machine',
  ETIMEDOUT: 'does not respond: check firewalls and proxies',
}

/**
 * Describes a failure to reach a host, or to reach the proxy that is used for the host. Returns
 * undefined if the code is not a connection error. The message starts with the failing host,
 * because tables show only the first thirty characters of an error.
 */
export function describeUnreachable(
  code: string,
  { host, proxy }: { readonly host: string; readonly proxy: string | undefined },
): string | undefined {
  if (!Object.hasOwn(unreached, code)) return undefined
  if (proxy === undefined) return `${host} ${unreached[code]}`
  return `proxy ${proxy} ${unreached[code]} (while connecting to ${host})`
}

/**
 * Returns the description of an error code such as "ENOSPC", or undefined if the code is unknown.
 */
export function describeErrorCode(code: string): string | undefined {
  return Object.hasOwn(system, code) ? system[code] : undefined
}

/** Returns the code of a Node or kernel error, or the empty string for any other error. */
export function codeOf(error: unknown): string {
  const { code } = (error ?? {}) as { readonly code?: unknown }
  return typeof code === 'string' ? code : ''
}

/**
 * Describes an error and the path or address that it concerns, as in "no space left on the disk
 * (/var/lib/skep/images)".
 */
export function describeFault(error: Error): string {
  const { path, hostname, address, port } = error as {
    readonly [Field in 'path' | 'hostname' | 'address' | 'port']?: unknown
  }
  const code = codeOf(error)
  const words = describeErrorCode(code)
  if (words === undefined) return code === '' ? error.message : withoutCode(error.message, code)
  const place = port === undefined ? (path ?? hostname ?? address) : `${address}:${port}`
  return typeof place === 'string' ? `${words} (${place})` : words
}

/**
 * Removes the error code from a message such as "E2BIG: argument list too long" or "connect E2BIG
 * 10.0.0.1".
 */
function withoutCode(message: string, code: string): string {
  const [before = '', ...rest] = message.split(code)
  if (rest.length === 0) return message
  const said = rest.join(code).replace(/^:? */, '')
  return said === '' ? `${before.trim() || 'the operation'} failed` : said
}

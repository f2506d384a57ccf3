// Parses the options of the `journald` and `syslog` log drivers, with Docker's names and defaults.

import { CodedError } from '../../../../core/base/error.ts'
import { withoutCredentials } from '../../../../core/base/url-credentials.ts'
import { forwardingLogDrivers, localLogDrivers, logDrivers } from './supported.ts'

export type LogOptions = Readonly<Record<string, string>>

export type LogAddress =
  | { readonly type: 'udp' | 'tcp'; readonly host: string; readonly port: number }
  | { readonly type: 'unix' | 'unixgram'; readonly path: string }

const syslogFormats = ['', 'rfc3164', 'rfc5424', 'rfc5424micro'] as const

export interface SyslogSettings {
  /** The addresses to try, in order. */
  readonly addresses: readonly LogAddress[]
  readonly facility: number
  readonly format: (typeof syslogFormats)[number]
}

/**
 * The container's log files are the buffer, and the container never waits for the server. `mode`,
 * `max-buffer-size`, `cache-disabled` and `cache-compress` are accepted but change nothing.
 */
const commonOptions = [
  ...['tag', 'labels', 'labels-regex', 'env', 'env-regex', 'mode', 'max-buffer-size'],
  ...['cache-max-size', 'cache-max-file', 'cache-disabled', 'cache-compress'],
]
const syslogOptions = ['syslog-address', 'syslog-facility', 'syslog-format']

/** The facilities by number (RFC 5424, section 6.2.1). Numbers 12 to 15 have no name in Docker. */
const facilities = [
  ...['kern', 'user', 'mail', 'daemon', 'auth', 'syslog', 'lpr', 'news', 'uucp', 'cron'],
  ...['authpriv', 'ftp', '12', '13', '14', '15'],
  ...['local0', 'local1', 'local2', 'local3', 'local4', 'local5', 'local6', 'local7'],
]
const syslogPort = 514
const localSyslog: readonly LogAddress[] = [
  { type: 'unixgram', path: '/dev/log' },
  { type: 'unix', path: '/dev/log' },
]
/** The size of sun_path in struct sockaddr_un, without the final zero. */
const pathBytesMax = 107

/**
 * Checks a log driver and its options, and returns the options for the container's own log files.
 * Throws `invalid-argument`.
 */
export function fileOptionsOf(
  driver: string,
  options: LogOptions,
): Readonly<Record<string, string | undefined>> {
  if (driver === '' || localLogDrivers.includes(driver)) return options
  if (!forwardingLogDrivers.includes(driver)) {
    const text = `logger: no log driver named '${driver}' is registered: the embedded runtime supports ${logDrivers.join(', ')}`
    throw new CodedError('invalid-argument', text)
  }
  const known = driver === 'syslog' ? [...syslogOptions, ...commonOptions] : commonOptions
  const unknown = Object.keys(options).find((name) => !known.includes(name))
  if (unknown !== undefined) {
    const text = `unknown log opt '${unknown}' for ${driver} log driver: the embedded runtime supports ${known.join(', ')}`
    throw new CodedError('invalid-argument', text)
  }
  if (!['', 'blocking', 'non-blocking'].includes(options['mode'] ?? '')) {
    throw invalid(options, 'mode', 'blocking or non-blocking')
  }
  if (driver === 'syslog') parseSyslog(options)
  for (const kind of ['labels', 'env'] as const) selectorOf(options, kind)
  return { 'max-size': options['cache-max-size'], 'max-file': options['cache-max-file'] }
}

/** Throws `invalid-argument`. */
export function parseSyslog(options: LogOptions): SyslogSettings {
  const name = options['syslog-facility'] || 'daemon'
  const facility = /^\d+$/.test(name) ? Number(name) : facilities.indexOf(name)
  if (facilities[facility] === undefined) {
    throw invalid(options, 'syslog-facility', 'a name such as daemon or local0, or 0 to 23')
  }
  const format = syslogFormats.find((each) => each === (options['syslog-format'] ?? ''))
  if (format === undefined) {
    throw invalid(options, 'syslog-format', 'rfc3164, rfc5424 or rfc5424micro')
  }
  const given = options['syslog-address'] ?? ''
  if (given === '') return { addresses: localSyslog, facility, format }
  const address = parseAddress(given)
  if (address !== undefined) return { addresses: [address], facility, format }
  const forms = 'udp://HOST[:PORT], tcp://HOST[:PORT], unix:///PATH or unixgram:///PATH'
  const tls = given.startsWith('tcp+tls:') ? '; the embedded runtime does not support tcp+tls' : ''
  throw invalid(options, 'syslog-address', `${forms}${tls}`)
}

function parseAddress(text: string): LogAddress | undefined {
  const [, type, rest = ''] = /^([a-z]+):\/\/(.+)$/.exec(text) ?? []
  if (type === 'unix' || type === 'unixgram') {
    const isValid = /^\/[^\0]+$/.test(rest) && Buffer.byteLength(rest) <= pathBytesMax
    return isValid ? { type, path: rest } : undefined
  }
  if (type !== 'udp' && type !== 'tcp') return undefined
  const [, name, ip6, digits] = /^(?:([\w.-]+)|\[([\da-f:.]+)\])(?::(\d+))?\/?$/i.exec(rest) ?? []
  const [host, port] = [name ?? ip6, Number(digits ?? syslogPort)]
  return host === undefined || port < 1 || port > 65_535 ? undefined : { type, host, port }
}

export function formatAddress(address: LogAddress): string {
  if ('path' in address) return `${address.type}://${address.path}`
  const { type, host, port } = address
  return `${type}://${host.includes(':') ? `[${host}]` : host}:${port}`
}

/** Returns a test for the names that the options `KIND` and `KIND-regex` select. */
export function selectorOf(options: LogOptions, kind: 'labels' | 'env'): (name: string) => boolean {
  const names = (options[kind] ?? '').split(',')
  const source = options[`${kind}-regex`] ?? ''
  try {
    // Go writes the flag that ignores case as a prefix of the pattern.
    const pattern = new RegExp(source.replace(/^\(\?i\)/, ''), source.startsWith('(?i)') ? 'i' : '')
    return (name) => names.includes(name) || (source !== '' && pattern.test(name))
  } catch {
    throw invalid(options, `${kind}-regex`, 'a regular expression')
  }
}

function invalid(options: LogOptions, name: string, expected: string): CodedError {
  const text = `invalid log-opt ${name}=${withoutCredentials(options[name] ?? '')}: expected ${expected}`
  return new CodedError('invalid-argument', text)
}

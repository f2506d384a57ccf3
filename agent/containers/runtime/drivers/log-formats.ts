// Encodes a container's log lines as Docker's `syslog` and `journald` drivers do.
//
// Sources: RFC 3164, RFC 5424, and systemd's "Native Journal Protocol".

import { hostname } from 'node:os'
import type { LogEntry } from '../../executor.ts'
import type { ResolvedConfig } from '../container.ts'
import { newline, readBytes } from '../log-record.ts'
import {
  fileOptionsOf,
  type LogAddress,
  parseSyslog,
  type SyslogSettings,
  selectorOf,
} from './log-options.ts'
import { parseTag, shortIdLength, type TaggedContainer } from './log-tag.ts'
import { forwardingLogDrivers } from './supported.ts'

export interface LogDestination {
  /** The addresses to try, in order. */
  readonly addresses: readonly LogAddress[]
  /** Returns the message for the next line, or undefined if the line is not sent. */
  readonly encode: (entry: LogEntry) => Buffer | undefined
}

export type LoggingContainer = TaggedContainer & Pick<ResolvedConfig, 'log'>

const journalAddress: LogAddress = { type: 'unixgram', path: '/run/systemd/journal/socket' }
/** The severities `info` and `err`. */
const severities = { stdout: 6, stderr: 3 } as const
const months = ['Jan', 'Feb', 'Mar', 'Apr', 'May', 'Jun', 'Jul', 'Aug', 'Sep', 'Oct', 'Nov', 'Dec']

/**
 * Returns where and how the lines of a container with the driver `syslog` or `journald` are sent.
 * Throws `invalid-argument`.
 */
export function destinationOf(container: LoggingContainer): LogDestination {
  const { driver, options } = container.log
  const attributes = attributesOf(container)
  const tag = parseTag(options)(container, attributes)
  if (driver === 'journald') {
    return { addresses: [journalAddress], encode: journalEncoder(container, tag, attributes) }
  }
  const settings = parseSyslog(options)
  return { addresses: settings.addresses, encode: syslogEncoder(settings, tag) }
}

/** Throws `invalid-argument` if the container's log driver or one of its options cannot be used. */
export function checkLogDriver(container: LoggingContainer): void {
  const { driver, options } = container.log
  fileOptionsOf(driver, options)
  if (forwardingLogDrivers.includes(driver)) destinationOf(container)
}

/** Returns the labels and environment variables that the options select. */
function attributesOf({ log, labels, env }: LoggingContainer): Readonly<Record<string, string>> {
  const [isLabel, isVariable] = [selectorOf(log.options, 'labels'), selectorOf(log.options, 'env')]
  const variables = env.flatMap((each) => {
    const at = each.indexOf('=')
    return at > 0 ? [[each.slice(0, at), each.slice(at + 1)] as const] : []
  })
  return Object.fromEntries([
    ...Object.entries(labels).filter(([name]) => isLabel(name)),
    ...variables.filter(([name]) => isVariable(name)),
  ])
}

function lineOf({ data }: LogEntry): Uint8Array {
  return data.at(-1) === newline ? data.subarray(0, -1) : data
}

function syslogEncoder(
  { facility, format }: SyslogSettings,
  given: string,
): LogDestination['encode'] {
  // On a stream, a newline in the tag would start another message.
  const [host, tag, pid] = [hostname(), given.replaceAll('\n', ' '), process.pid]
  const headers = {
    '': (time) => `${localStamp(time)} ${tag}[${pid}]: `,
    rfc3164: (time) => `${localStamp(time)} ${host} ${tag}[${pid}]: `,
    rfc5424: (time) => `1 ${time.slice(0, 19)}Z ${host} ${tag} ${pid} ${tag} - `,
    rfc5424micro: (time) => `1 ${time.slice(0, 26)}Z ${host} ${tag} ${pid} ${tag} - `,
  } satisfies Record<SyslogSettings['format'], (time: string) => string>
  return (entry) => {
    const line = lineOf(entry)
    if (line.length === 0) return undefined
    const header = `<${facility * 8 + severities[entry.stream]}>${headers[format](entry.time ?? '')}`
    return Buffer.concat([Buffer.from(header), line, Buffer.of(newline)])
  }
}

/** Formats a time like "Jan  2 15:04:05", in the node's time zone. */
function localStamp(time: string): string {
  const date = new Date(time)
  const day = String(date.getDate()).padStart(2)
  return `${months[date.getMonth()]} ${day} ${date.toTimeString().slice(0, 8)}`
}

function journalEncoder(
  { id, name, image }: LoggingContainer,
  tag: string,
  attributes: Readonly<Record<string, string>>,
): LogDestination['encode'] {
  const named = Object.entries(attributes).map(([key, value]) => [fieldName(key), value] as const)
  const common = journalFields({
    CONTAINER_ID: id.slice(0, shortIdLength),
    CONTAINER_ID_FULL: id,
    CONTAINER_NAME: name,
    CONTAINER_TAG: tag,
    IMAGE_NAME: image.reference,
    SYSLOG_IDENTIFIER: tag,
    ...Object.fromEntries(named.filter(([key]) => !['', 'MESSAGE', 'PRIORITY'].includes(key))),
  })
  /** The number of fragments of each stream's current line that have been sent. */
  const fragments = { stdout: 0, stderr: 0 }
  return (entry) => {
    const { stream, time = '', data } = entry
    const isCut = data.length === readBytes && data.at(-1) !== newline
    const ordinal = fragments[stream] + 1
    fragments[stream] = isCut ? ordinal : 0
    const partial = {
      CONTAINER_PARTIAL_ID: `${id}-${stream}`,
      CONTAINER_PARTIAL_ORDINAL: String(ordinal),
      CONTAINER_PARTIAL_LAST: String(!isCut),
    }
    const own = journalFields({
      MESSAGE: lineOf(entry),
      PRIORITY: String(severities[stream]),
      SYSLOG_TIMESTAMP: time,
      ...(isCut || ordinal > 1 ? partial : {}),
      ...(isCut ? { CONTAINER_PARTIAL_MESSAGE: 'true' } : {}),
    })
    return Buffer.concat([own, common])
  }
}

/** A field name must not start with an underscore, which marks the fields that journald trusts. */
function fieldName(name: string): string {
  return name.replace(/\W/g, '_').replace(/^_+/, '').toUpperCase()
}

/** Encodes each field as: name, newline, 64-bit length, value, newline. */
function journalFields(fields: Readonly<Record<string, string | Uint8Array>>): Buffer {
  return Buffer.concat(
    Object.entries(fields).flatMap(([name, value]) => {
      const bytes = typeof value === 'string' ? Buffer.from(value) : value
      const header = Buffer.from(`${name}\n\0\0\0\0\0\0\0\0`)
      header.writeUInt32LE(bytes.length, name.length + 1)
      return [header, bytes, Buffer.of(newline)]
    }),
  )
}

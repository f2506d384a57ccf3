// The forms in which a compose file lets people write one thing: lists or mappings of labels, short
// ports and volumes, command lines, durations and sizes. Each is read into its long form.

import { parseMemoryBytes, parseNanoCpus } from '../base/quantity.ts'
import { formatDuration, parseDuration } from '../base/time.ts'
import { splitWords } from '../base/words.ts'
import type {
  ComposeFileReference,
  ComposeUlimit,
  ServiceNetwork,
  ServicePort,
  ServiceVolume,
} from './compose-file.ts'
import { Numeral } from './numeral.ts'
import { formatPlace } from './place.ts'
import { parseShortPorts } from './port.ts'
import {
  choice,
  count,
  flag,
  isMapping,
  isNumber,
  list,
  named,
  nameText,
  orEmpty,
  parsed,
  type Reader,
  type Spot,
  scalar,
  table,
  text,
  whole,
} from './reader.ts'

/** "90s" as "1m30s". */
export const duration: Reader<string> = (value, spot) => {
  const written = scalar(value, spot)
  if (written === undefined) return undefined
  const isBare = /^\d+(\.\d+)?$/.test(written) && Number(written) !== 0
  if (isBare)
    return spot.wrong(`lacks a unit: write ${written}s for seconds, ${written}m for minutes`)
  return writtenDuration(written, spot)
}

const writtenDuration = parsed(
  (string) => formatDuration(parseDuration(string)),
  'a duration such as 1m30s',
)

/** "50M" as "52428800": a size in bytes, as text. */
export const size = parsed((string) => String(parseMemoryBytes(string)), 'a size such as 512M')

/** "64M", or a number of bytes, as it was written. */
export const writtenSize: Reader<string> = (value, spot) => {
  const written = scalar(value, spot)
  if (written === undefined || size(written, spot) === undefined) return undefined
  return written
}

/** "0.5" CPUs, as it was written. */
export const cpus = parsed((string) => {
  parseNanoCpus(string)
  return string
}, 'a number of CPUs such as 0.5')

/** One text, or a list of them. */
export const textOrList: Reader<readonly string[]> = (value, spot) =>
  typeof value === 'string' ? [value] : list(text)(value, spot)

/** A command line, or its words. */
export const command: Reader<readonly string[]> = (value, spot) =>
  typeof value === 'string' ? parsed(splitWords)(value, spot) : list(text)(value, spot)

/** A health check: a line for the shell, or words of which the first says how. */
export const healthTest: Reader<readonly string[]> = (value, spot) =>
  typeof value === 'string' ? ['CMD-SHELL', value] : list(text)(value, spot)

/** `{ a: 1 }`, or `["a=1"]`; a name alone has an empty value. */
export const labels: Reader<Readonly<Record<string, string>>> = (value, spot) => {
  const pairs = variables(value, spot)
  return pairs === undefined
    ? undefined
    : Object.fromEntries(Object.entries(pairs).map(([name, item]) => [name, item ?? '']))
}

/** As `labels`, but a name alone is null: its value is the environment's. */
export const variables: Reader<Readonly<Record<string, string | null>>> = (value, spot) => {
  const pairs = isMapping(value) ? mappedPairs(value, spot) : listedPairs(value, spot)
  return pairs === undefined ? undefined : sorted(Object.fromEntries(pairs))
}

type Pair = readonly [string, string | null]

function mappedPairs(value: Readonly<Record<string, unknown>>, spot: Spot): readonly Pair[] {
  return Object.entries(value).flatMap(([name, item]): readonly Pair[] => {
    if (item === null) return [[name, null]]
    // Docker's stacks want quotes; Compose takes the word.
    const read = typeof item === 'boolean' ? String(item) : scalar(item, spot.at(name))
    return read === undefined ? [] : [[name, read]]
  })
}

function listedPairs(value: unknown, spot: Spot): readonly Pair[] | undefined {
  if (!Array.isArray(value)) return spot.expected('a mapping or a list', value)
  return list(text)(value, spot)?.map((pair) => {
    const at = pair.indexOf('=')
    return at < 0 ? [pair, null] : [pair.slice(0, at), pair.slice(at + 1)]
  })
}

/** The mapping with its keys in order, as docker prints and sends them. */
export function sorted<T>(record: Readonly<Record<string, T>>): Readonly<Record<string, T>> {
  const keys = Object.keys(record).sort()
  return Object.fromEntries(keys.map((key) => [key, record[key] as T]))
}

/** `host:ip`, `host=ip`, or a mapping of hosts to one address or several, as a list of `host:ip`. */
export const hosts: Reader<readonly string[]> = (value, spot) => {
  const pairs = isMapping(value)
    ? Object.entries(value).flatMap(([host, ips]) => [ips].flat().map((ip) => `${host}:${ip}`))
    : list(text)(value, spot)
  const read = pairs?.map((pair) => {
    const [, host, ip = ''] = /^([^=:]*)[=:](.*)$/.exec(pair) ?? []
    if (host === undefined) spot.wrong(`must be HOST:ADDRESS, not ${JSON.stringify(pair)}`)
    return `${host}:${ip.replace(/^\[(.+)\]$/, '$1')}`
  })
  return isMapping(value) ? read?.toSorted() : read
}

const longPort = table({
  name: text,
  mode: text,
  host_ip: text,
  target: count,
  published: publishedPort,
  protocol: text,
  app_protocol: text,
})

/** One port: a cluster has no port that is one of several. */
function publishedPort(value: unknown, spot: Spot): number | undefined {
  if (typeof value !== 'string' || !/^\d+-\d+$/.test(value)) return count(value, spot)
  return spot.wrong(
    `is a range (${value}): name one port, or leave it out for one of the cluster's`,
  )
}

/** Ports, short forms as long ones: one may stand for several. */
export const ports: Reader<readonly ServicePort[]> = (value, spot) => {
  if (!Array.isArray(value)) return spot.expected('a list', value)
  return value.flatMap((item, index) => {
    const here = spot.at(index)
    if (isMapping(item)) {
      const { host_ip: ip, ...port } = longPort(item, here) ?? {}
      if (ip !== undefined) warnOfAddress(String(ip), { port: String(port['target']), spot: here })
      return [port as ServicePort]
    }
    if (!isNumber(item) && typeof item !== 'string') {
      here.expected('a port such as "8080:80", or a mapping', item)
      return []
    }
    const read = parsed(parseShortPorts)(String(item), here)
    if (read === undefined) return []
    warnOfAddress(read.ip, { port: String(item), spot: here })
    return read.ports
      .toSorted((one, other) => (String(one.target) < String(other.target) ? -1 : 1))
      .map(({ protocol, target, published = 0 }) => ({
        mode: 'ingress',
        target,
        ...(published === 0 ? {} : { published }),
        protocol,
      }))
  })
}

/** The ports of a service are open on all nodes, at all of their addresses. */
function warnOfAddress(
  ip: string,
  { port, spot }: { readonly port: string; readonly spot: Spot },
): void {
  if (/^(|0\.0\.0\.0|::)$/.test(ip)) return
  spot.warn(`ignoring IP-address (${port}) service will listen on '0.0.0.0'`)
}

/** The mode of a file: a number, or octal digits as text, as other tools print it. */
const fileMode: Reader<number> = (value, spot) => {
  if (typeof value === 'string') {
    // Docker's stacks read a variable as decimal, so people have set theirs to 256 or 420 for 0400 and 0644.
    const isDecimal = /^[2-5]\d\d$/.test(value) && !/^[45][04-7]{2}$/.test(value)
    if (isDecimal && Number(value) >= 0o400 && Number(value) <= 0o777) return Number(value)
    const digits = /^(?:0o)?([0-7]{1,5})$/.exec(value)?.[1]
    if (digits === undefined) return spot.expected('octal digits such as 0440', value)
    return Number.parseInt(digits, 8)
  }
  const mode = count(value, spot)
  // 400 is hardly ever meant as 0620. Modes that are printed in decimal, 256 or 288, look otherwise.
  const [, owner = '', group = '', others = ''] =
    value instanceof Numeral ? (/^([4-7])([04-7])([04-7])$/.exec(value.written) ?? []) : []
  if (owner !== '' && owner >= group && group >= others) {
    const octal = mode?.toString(8).padStart(4, '0')
    const name = formatPlace(spot.place)
    spot.warn(
      `${name}: ${value} is decimal, which makes the mode ${octal}; write 0${value} if you mean that`,
    )
  }
  return mode
}

const longVolume = table(
  {
    type: text,
    source: text,
    target: text,
    read_only: flag,
    consistency: text,
    bind: table(
      {
        propagation: text,
        create_host_path: flag,
        selinux: text,
        recursive: choice('enabled', 'disabled', 'writable', 'readonly'),
      },
      { isOpen: true },
    ),
    volume: table({ labels, nocopy: flag, subpath: text }, { isOpen: true }),
    image: table({ subpath: text }),
    tmpfs: table(
      { size: parsed(parseMemoryBytes, 'a size such as 64M'), mode: fileMode },
      { isOpen: true },
    ),
  },
  { required: ['type'], kept: ['bind', 'volume', 'image', 'tmpfs'] },
)

/** A volume of a service: `source:target:options`, or a mapping. */
export const volume: Reader<ServiceVolume> = (value, spot) => {
  if (typeof value === 'string') {
    return isWindowsPath(value) ? spot.wrong(windowsPath(value)) : shortVolume(value, spot)
  }
  const read = longVolume(value, spot) as ServiceVolume | undefined
  const { type, source = '', target = '' } = read ?? {}
  const short = `${source}:${target}`
  return type !== 'npipe' && isWindowsPath(short) ? spot.wrong(windowsPath(short)) : read
}

/** `C:\data`, `c:/data:/data`, `.\data`; but "v:/data" is a volume with a name of one letter. */
function isWindowsPath(text: string): boolean {
  return /(^|:)[a-z]:\\|^[a-z]:\/[^:]*:\/|^\.{0,2}\\/i.test(text)
}

function windowsPath(text: string): string {
  return `has a Windows path, ${JSON.stringify(text)}: the nodes run Linux, write a path of theirs`
}

const propagations = ['rprivate', 'private', 'rshared', 'shared', 'rslave', 'slave']

/** A source with a path in it is bound; any other is the name of a volume. */
function shortVolume(string: string, spot: Spot): ServiceVolume | undefined {
  const parts = string.split(':')
  if (parts.includes(''))
    return spot.wrong(`is no volume: empty section in ${JSON.stringify(string)}`)
  if (parts.length > 3)
    return spot.wrong(`is no volume: too many colons in ${JSON.stringify(string)}`)
  const [first = '', target, options = ''] = parts
  if (target === undefined) return { type: 'volume', target: first }
  const wishes = options.split(',')
  const propagation = wishes.findLast((wish) => propagations.includes(wish))
  return {
    type: /^[./~]/.test(first) ? 'bind' : 'volume',
    source: first,
    target,
    ...(wishes.findLast((wish) => wish === 'ro' || wish === 'rw') === 'ro'
      ? { read_only: true }
      : {}),
    ...(propagation === undefined ? {} : { bind: { propagation } }),
    ...(wishes.includes('nocopy') ? { volume: { nocopy: true } } : {}),
  }
}

const longReference = table(
  { source: nameText, target: text, uid: scalar, gid: scalar, mode: fileMode },
  { kept: ['mode'], required: ['source'], isOpen: true },
)

/** A secret or config of a service: its name, or a mapping. */
export const fileReference: Reader<ComposeFileReference> = (value, spot) => {
  if (!isMapping(value)) {
    const source = nameText(value, spot)
    return source === undefined ? undefined : { source }
  }
  return longReference(value, spot) as ComposeFileReference | undefined
}

const softAndHard = table({ soft: whole, hard: whole }, { required: ['soft', 'hard'] })

/** A limit: one number, or two. */
export const ulimit: Reader<ComposeUlimit> = (value, spot) =>
  isMapping(value) ? (softAndHard(value, spot) as ComposeUlimit | undefined) : whole(value, spot)

const serviceNetwork = table({
  aliases: list(text),
  driver_opts: named(scalar),
  ipv4_address: text,
  ipv6_address: text,
  link_local_ips: list(text),
  mac_address: text,
  interface_name: text,
  priority: whole,
  gw_priority: whole,
})

/** Networks of a service: a list of names, or a mapping with options; null is none of them. */
export const serviceNetworks: Reader<Readonly<Record<string, ServiceNetwork | null>>> = (
  value,
  spot,
) => {
  if (Array.isArray(value)) {
    const names = list(nameText)(value, spot) ?? []
    return sorted(Object.fromEntries(names.map((name) => [name, null])))
  }
  const read = named(orEmpty(serviceNetwork))(value, spot)
  if (read === undefined) return undefined
  const isNull = (name: string): boolean => isMapping(value) && value[name] === null
  return sorted(
    Object.fromEntries(
      Object.entries(read).map(([name, network]) => [name, isNull(name) ? null : network]),
    ),
  )
}

// A grant lets a stack's deploy keys and its repository use one thing outside the stack. A grant is
// a string of the form KIND:VALUE. needs.ts computes the grants that a spec needs.

import { CodedError } from '../../base/error.ts'
import { memoized } from '../../base/maps.ts'
import { shellWord } from '../../base/shell-word.ts'
import { sanitizeText } from '../../base/text.ts'
import { parseHostName } from '../../object/domains/host-labels.ts'
import { unversionedName } from '../../object/secret.ts'
import { normalCapability } from '../../spec/capabilities.ts'
import { meantLabel } from '../../spec/label-advice.ts'
import { labelTable } from '../../spec/label-table.ts'

/** For each kind of grant, whether it gives access to a node's files, devices or kernel. */
const isHostKind = {
  address: false,
  alerts: false,
  alias: false,
  backup: false,
  /** The stack writes the target's secret itself, and the target may be any directory of a node. */
  'backup-own': true,
  bind: true,
  'bind-ro': true,
  capability: true,
  config: false,
  'depends-on': false,
  device: true,
  dns: false,
  'forward-auth': false,
  host: false,
  'host-secret': false,
  /** A label that has no rule, so its effect is unknown. */
  label: true,
  'log-driver': true,
  namespace: true,
  network: false,
  'network-of': true,
  'network-option': false,
  port: false,
  proxy: false,
  resource: false,
  secret: false,
  security: true,
  subnet: false,
  volume: false,
  'volume-driver': true,
  'volume-ro': false,
} as const

export type Grant = `${keyof typeof isHostKind}:${string}`

/** This is the length limit of a path on Linux. */
const grantCharactersMax = 4_096
/** The maximum number of grants that a message lists. */
const shownMax = 20

/** Reports whether the grant lets a container reach a node's files, devices, kernel or network. */
export function isHostAccess(grant: string): boolean {
  const [kind] = split(grant)
  return grant === 'network:host' || !isKind(kind) || isHostKind[kind]
}

/**
 * Returns the needed grants that `granted` does not cover, sorted and with consecutive ports joined
 * into ranges. A path does not cover the paths below it, because a container that can write to a
 * directory can create a symbolic link to anywhere in it.
 */
export function missingGrants(needed: Iterable<string>, granted: readonly string[]): string[] {
  const all = new Set(needed)
  const { have, ranges } = indexGrants(granted)
  const isCovered = (need: string): boolean => {
    const ports = parsePorts(need)
    if (ports !== undefined) return ranges.some((range) => includesPorts(range, ports))
    const [, wider = need] = /^(host:[^/]+)\//.exec(need) ?? []
    const writable = need.replace(/^(bind|volume)-ro:/, '$1:')
    return (
      have.has(withoutVersion(need)) ||
      have.has(withoutPasswords(need)) ||
      [wider, writable].some((each) => each !== need && (have.has(each) || all.has(each)))
    )
  }
  const missing = [...all].filter((need) => !isCovered(need))
  const ports = joinPorts(missing.flatMap((need) => parsePorts(need) ?? []))
  return [...missing.filter((need) => parsePorts(need) === undefined), ...ports].sort()
}

/** The result is kept, because each service of a revision is compared with the same grants. */
const indexGrants = memoized((granted: readonly string[]) => ({
  have: new Set(granted.map(withoutVersion)),
  ranges: granted.flatMap((grant) => parsePorts(grant) ?? []),
}))

/** A stack that may write its own target may write any version of that secret. */
function withoutVersion(grant: string): string {
  return grant.startsWith('backup-own:') ? unversionedName(grant) : grant
}

/** Returns the normal form of a grant that a user has typed. Throws `invalid-argument`. */
export function parseGrant(text: string): string {
  const [kind, value] = split(text)
  const invalid = (remedy: string): CodedError =>
    new CodedError('invalid-argument', `invalid grant "${sanitizeText(text, 80)}": ${remedy}`)
  if (!isKind(kind) || value === '') {
    throw invalid(`write KIND:VALUE, where KIND is one of ${Object.keys(isHostKind).join(', ')}`)
  }
  if (sanitizeText(text, grantCharactersMax) !== text) {
    throw invalid(`a grant must be one line of at most ${grantCharactersMax} characters`)
  }
  if (kind === 'capability') return `${kind}:${capabilityName(value)}`
  if (kind === 'bind' || kind === 'bind-ro') {
    if (!value.startsWith('/')) throw invalid(`write an absolute path, as in ${kind}:/srv/media`)
    return `${kind}:${plainPath(value)}`
  }
  if (kind === 'host') {
    const [name = '', ...path] = value.split('/')
    const normal = name === '*' ? name : parseHostName(name)
    if (normal === undefined) throw invalid('write a host name, as in host:shop.example')
    return `host:${[normal, ...path.filter((each) => each !== '')].join('/')}`
  }
  if (kind !== 'port' || value === 'dynamic') return text
  const ports = parsePorts(text.includes('/') ? text : `${text}/tcp`)
  if (ports === undefined || ports.first > ports.last || ports.last > 65_535) {
    throw invalid(
      'write port:[ADDRESS:]PORT[-PORT][/PROTOCOL], as in port:8080/tcp, or port:dynamic',
    )
  }
  return formatPorts(ports)
}

/** Returns a clause that says how to proceed without these grants. No grant would make a misspelled label work. */
export function grantRemedy(stack: string, missing: readonly string[]): string {
  for (const grant of missing.slice(0, shownMax)) {
    const [, label = ''] = /^label:(skep\..*)/.exec(grant) ?? []
    const meant = label === '' || labelTable.has(label) ? undefined : meantLabel(label, 'service')
    if (meant !== undefined) return `did you mean the label ${meant}?`
  }
  return `an administrator can allow it with: agent stack allow ${stack} ${formatGrants(missing)}`
}

/** Lists grants as the arguments of a command. A long list is cut off. */
export function formatGrants(grants: readonly string[]): string {
  const words = grants
    .slice(0, shownMax)
    .map((each) => shellWord(sanitizeText(withoutPasswords(each), grantCharactersMax)))
  return words.join(' ')
}

/**
 * Replaces the credentials in a grant with `*`. The result covers the same server with any credentials, so
 * a message can suggest it. A stored grant that has credentials still covers only those.
 */
function withoutPasswords(grant: string): string {
  if (grant.startsWith('forward-auth:')) return grant.replace(/\?.*/s, '?*')
  if (!/^(log|volume)-driver:/.test(grant)) return grant
  return grant
    .replace(/(?<=:\/\/)[^/?#\\\s,"]*@/g, '*@')
    .replace(/(?<=(secret|token|(api|access|secret).?key)=)[^\\\s,"&]*/gi, '*')
}

export function capabilityName(text: string): string {
  return normalCapability(text).replace(/^CAP_/, '')
}

/** Removes needless slashes. A ".." is kept, because its meaning depends on symbolic links. */
export function plainPath(path: string): string {
  return path.replace(/\/+/g, '/').replace(/(?<=.)\/$/, '')
}

function split(grant: string): readonly [kind: string, value: string] {
  const at = grant.indexOf(':')
  return at < 0 ? [grant, ''] : [grant.slice(0, at), grant.slice(at + 1)]
}

function isKind(text: string): text is keyof typeof isHostKind {
  return Object.hasOwn(isHostKind, text)
}

interface Ports {
  /** The address with its colon, or '' for all addresses. */
  readonly prefix: string
  readonly first: number
  readonly last: number
  readonly protocol: string
}

function parsePorts(grant: string): Ports | undefined {
  const [, prefix = '', first, last = first, protocol] =
    /^port:([\d.]+:|\[[\da-f:.]+\]:)?([1-9]\d*)(?:-(\d+))?\/(tcp|udp|sctp)$/.exec(grant) ?? []
  if (protocol === undefined) return undefined
  return { prefix, first: Number(first), last: Number(last), protocol }
}

function formatPorts({ prefix, first, last, protocol }: Ports): string {
  return `port:${prefix}${first}${last === first ? '' : `-${last}`}/${protocol}`
}

function includesPorts(range: Ports, { prefix, first, last, protocol }: Ports): boolean {
  if (first < range.first || range.last < last) return false
  return range.protocol === protocol && ['', prefix].includes(range.prefix)
}

function joinPorts(all: readonly Ports[]): readonly string[] {
  const groups = Map.groupBy(all, ({ prefix, protocol }) => prefix + protocol)
  return [...groups.values()].flatMap((group) => {
    const joined: Ports[] = []
    for (const ports of group.sort((one, other) => one.first - other.first)) {
      const before = joined.at(-1)?.last === ports.first - 1 ? joined.pop() : undefined
      joined.push({ ...ports, first: (before ?? ports).first })
    }
    return joined.map(formatPorts)
  })
}

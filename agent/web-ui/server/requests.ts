// Reads the HTTP requests of a domain for the web UI: the counts of all nodes, and the end of the
// access log (net/web/access-log.ts describes its lines).

import { defined } from '../../../core/base/defined.ts'
import { isAgentRoute } from '../../../core/object/domains/web-ui-name.ts'
import { formatNames } from '../../../core/status/wording.ts'
import type { HostListJson } from '../../cli/hosts/host-api.ts'
import { readJsonLines } from '../../cli/json-lines.ts'
import type { LoggedRequest, RequestReport } from '../browser/details.ts'
import type { AgentCall, Get } from './get.ts'
import { problemOf } from './log-excerpts.ts'

/** The number of each service's newest log lines that are searched for the domain's requests. */
const searchedLinesMax = 1_000
const shownMax = 15
const servicesMax = 16

const linePattern = /^(\S+) (\S+) "(\S+ \S+) \S+" (\d{3}) \d+ (\d+)ms .*?(?: reason="([^"]*)")?$/

interface CountsJson {
  readonly Responses: Readonly<Record<string, number>>
  readonly UnavailableNodes: readonly string[]
}

type LineJson = Partial<Record<'Time' | 'Line' | 'Warning', string>>

export async function readRequests(
  get: Get,
  domain: string,
  { api, signal }: AgentCall,
): Promise<RequestReport> {
  const { Hosts } = await get<HostListJson>('/skep/hosts')
  const { Name = '', Routes = [] } =
    Hosts.find((host) => host.Name === domain || host.DisplayName === domain) ?? {}
  const all = [
    ...Map.groupBy(
      Routes.filter(({ ServiceName }) => !isAgentRoute(ServiceName)),
      ({ ServiceName }) => ServiceName,
    ),
  ]
  const counts: RequestReport['counts'][number][] = []
  const unlogged: string[] = []
  const warnings = new Set<string>()
  let recent: readonly LoggedRequest[] = []
  let errors: readonly LoggedRequest[] = []
  const newest = (list: readonly LoggedRequest[], entry: LoggedRequest): readonly LoggedRequest[] =>
    [entry, ...list].sort((a, b) => b.atMs - a.atMs).slice(0, shownMax)
  const count = async (service: string): Promise<void> => {
    const json = await get<CountsJson>(`/skep/services/${service}/requests`)
    counts.push({ service, responses: json.Responses })
    if (json.UnavailableNodes.length > 0)
      warnings.add(`The counts of ${formatNames(json.UnavailableNodes)} are missing.`)
  }
  const search = async (service: string): Promise<void> => {
    const request = { query: { tail: String(searchedLinesMax) }, signal }
    const { body } = await api.stream('GET', `/skep/services/${service}/access-log`, request)
    for await (const { value } of readJsonLines<LineJson>(body)) {
      if (value.Warning !== undefined) warnings.add(value.Warning)
      const entry = parseRequest(value, Name)
      if (entry !== undefined) recent = newest(recent, entry)
      if (entry !== undefined && entry.status >= 500) errors = newest(errors, entry)
    }
  }
  for (const [service, routes] of all.slice(0, servicesMax)) {
    const isLogged = routes.some(({ Features }) => Features?.includes('log'))
    if (!isLogged) unlogged.push(service)
    const works = isLogged ? [count, search] : [count]
    for (const problem of await Promise.all(works.map((work) => problemOf(() => work(service)))))
      if (problem !== undefined) warnings.add(`Cannot read the requests of ${service}: ${problem}`)
  }
  if (all.length > servicesMax) warnings.add(`Only the first ${servicesMax} services are shown.`)
  return { counts, recent, errors, unlogged, warnings: [...warnings] }
}

/** Returns undefined for a request to another domain, and for a note about dropped lines. */
export function parseRequest(
  { Time = '', Line = '' }: LineJson,
  domain: string,
): LoggedRequest | undefined {
  const [, client = '', authority, request = '', status, duration, reason] =
    linePattern.exec(Line) ?? []
  const host = authority
    ?.toLowerCase()
    .replace(/\.?(:\d+)?$/, '')
    .replace(/^\[(.*)\]$/, '$1')
  const isOwn = domain.startsWith('*.') ? host?.endsWith(domain.slice(1)) : host === domain
  if (!isOwn) return undefined
  return {
    atMs: Date.parse(Time),
    client,
    request,
    status: Number(status),
    durationMs: Number(duration),
    ...defined({ reason }),
  }
}

// Reads the lists of the web UI, such as stacks, volumes and domains. The agent's responses
// contain environment variables, labels and volume driver options, which can hold credentials. To
// keep credentials from reaching the browser, only explicitly named fields are copied.

import { defined } from '../../../core/base/defined.ts'
import { CodedError } from '../../../core/base/error.ts'
import { storedRules } from '../../../core/compose/rules.ts'
import { namespaceLabel } from '../../../core/compose/stack-json.ts'
import { scheduleLabel } from '../../../core/object/schedule.ts'
import { stoppedLabel } from '../../../core/spec/stopped.ts'
import type { StorageJson } from '../../../core/status/volume/volume-json.ts'
import type { KeyJson } from '../../cli/access/access.ts'
import { formatFilters } from '../../cli/api.ts'
import type { NodeJson, ServiceJson } from '../../cli/api-json.ts'
import type { HostJson, HostListJson } from '../../cli/hosts/host-api.ts'
import type { BackupJson } from '../../cli/volumes/volume-backups.ts'
import type {
  AccessKey,
  AuditEntry,
  BackupList,
  DomainList,
  Schedule,
  Stack,
  StateBackup,
  VolumeList,
} from '../browser/details.ts'
import { displayMessageOf } from './agent-connection.ts'
import { type Get, orIfOlder } from './get.ts'

export async function readSchedules(get: Get): Promise<readonly Schedule[]> {
  return (await servicesWithLabel(get, scheduleLabel)).map(({ name, value, service }) => ({
    service: name,
    cron: value,
    ...defined({ nextRunMs: timeOf(service.JobStatus?.NextExecution) }),
  }))
}

export async function readStacks(get: Get): Promise<readonly Stack[]> {
  const stacks = Map.groupBy(await servicesWithLabel(get, namespaceLabel), ({ value }) => value)
  const sources = await readSources(get)
  return [...new Set([...stacks.keys(), ...sources.keys()])]
    .map((name) => {
      const members = stacks.get(name) ?? []
      return {
        name,
        rules: storedRules(members.map(({ service }) => service.Spec?.Labels)).rules,
        services: members.map((each) => each.name).sort(),
        ...(members.some(({ service }) => service.Spec?.Labels?.[stoppedLabel]) && {
          hasStopped: true as const,
        }),
        ...defined({ source: sources.get(name) }),
      }
    })
    .sort(byName)
}

interface SourceJson {
  readonly Stack: string
  readonly URL: string
  readonly Summary: string
  readonly Failure?: unknown
}

async function readSources(get: Get): Promise<ReadonlyMap<string, Stack['source']>> {
  const sources = await get<readonly SourceJson[]>('/skep/sources').catch(orIfOlder([]))
  return new Map(
    sources.map(({ Stack, URL, Summary, Failure }) => [
      Stack,
      // The query of a file's URL can contain a token.
      { url: URL.replace(/\?.*/s, ''), summary: Summary, hasFailed: Boolean(Failure) },
    ]),
  )
}

/** Returns the services that have a non-empty value for the label. */
async function servicesWithLabel(
  get: Get,
  label: string,
): Promise<
  readonly { readonly name: string; readonly value: string; readonly service: ServiceJson }[]
> {
  const filters = formatFilters({ label: [label] })
  return (await get<readonly ServiceJson[]>('/services', { filters })).flatMap((service) => {
    const value = service.Spec?.Labels?.[label]
    return value ? [{ name: service.Spec?.Name ?? '', value, service }] : []
  })
}

interface VolumeListJson {
  readonly Volumes: readonly (StorageJson & {
    readonly Name: string
    readonly Driver: string
    readonly State: string
    readonly Node: { readonly ID: string; readonly Hostname: string }
    readonly Tasks: readonly string[]
    readonly Protection?: readonly string[]
    readonly UsageData?: { readonly Size: number }
  })[]
  readonly Missed: readonly { readonly Hostname: string; readonly Reason: string }[]
}

export interface VolumeQuery {
  readonly volume?: string | undefined
  readonly node?: string | undefined
  readonly hasSizes?: boolean
}

export async function readVolumes(get: Get, query: VolumeQuery = {}): Promise<VolumeList> {
  const { volume, node, hasSizes } = query
  const { Volumes, Missed } = await get<VolumeListJson>('/skep/volumes', {
    filters: volume && formatFilters({ name: [volume] }),
    node: node && (await get<NodeJson>(`/nodes/${node}`)).ID,
    size: hasSizes ? '1' : undefined,
  })
  // The filter also matches longer names.
  const asked = Volumes.filter(({ Name }) => volume === undefined || Name === volume)
  return {
    volumes: asked
      .map(({ Name, Driver, State, Node, Tasks, Role, Notes, Protection, UsageData }) => ({
        name: Name,
        driver: Driver,
        nodeId: Node.ID,
        node: Node.Hostname,
        state: State,
        tasks: Tasks,
        ...defined({
          role: Role,
          notes: Notes?.map(({ Text, IsProblem }) => ({ text: Text, isProblem: IsProblem })),
          hasBackup: Protection?.some((each) => each.endsWith('backup')),
          sizeBytes: UsageData && UsageData.Size >= 0 ? UsageData.Size : undefined,
        }),
      }))
      .sort((a, b) => byName(a, b) || a.node.localeCompare(b.node, 'en', { numeric: true })),
    missed: Missed.map(({ Hostname, Reason }) => ({ node: Hostname, reason: Reason })),
  }
}

const backupsMax = 50

export async function readBackups(
  get: Get,
  { volume, node }: { readonly volume: string; readonly node?: string | undefined },
): Promise<BackupList> {
  try {
    const all = await get<readonly BackupJson[]>(
      `/skep/volumes/${encodeURIComponent(volume)}/backups`,
      { node: node && (await get<NodeJson>(`/nodes/${node}`)).ID },
    )
    const backups = all.map(({ ID, CreatedAt, Hostname, Type, Size, Current }) => ({
      id: ID.slice(0, 8),
      atMs: Date.parse(CreatedAt),
      node: Hostname,
      isDump: Type === 'command',
      isForeign: Current === false,
      ...defined({ sizeBytes: Size }),
    }))
    return {
      backups: backups.sort((a, b) => b.atMs - a.atMs).slice(0, backupsMax),
      count: all.length,
    }
  } catch (error) {
    // A cluster without a backup target is normal.
    if (!(error instanceof CodedError)) throw error
    return { backups: [], count: 0, problem: displayMessageOf(error) }
  }
}

export async function readStateBackup(get: Get): Promise<StateBackup> {
  type Json = Partial<Record<'Schedule' | 'Target' | 'SucceededAt' | 'Error', string>>
  const json = await get<Json>('/skep/backup/schedule').catch(orIfOlder<Json>({}))
  return defined({
    schedule: json.Schedule,
    target: json.Target,
    succeededMs: timeOf(json.SucceededAt),
    error: json.Error,
  })
}

/**
 * Returns a node's labels. A label has its value only if a service's placement uses the label,
 * because any other value could be a credential.
 */
export async function readNodeLabels(get: Get, node: string): Promise<readonly string[]> {
  const labels = Object.entries((await get<NodeJson>(`/nodes/${node}`)).Spec?.Labels ?? {})
  const services = labels.length === 0 ? [] : await get<readonly ServiceJson[]>('/services')
  const rules = services.flatMap(({ Spec }) => {
    const { Constraints = [], Preferences = [] } = Spec?.TaskTemplate?.Placement ?? {}
    return [...Constraints, ...Preferences.map(({ Spread }) => Spread?.SpreadDescriptor ?? '')]
  })
  const used = new Set(rules.map((rule) => rule.split(/[=!]=/)[0]?.trim()))
  return labels
    .map(([key, value]) => (used.has(`node.labels.${key}`) ? `${key}=${value}` : key))
    .sort()
}

export async function readDomains(get: Get): Promise<DomainList> {
  const { Hosts, Warnings } = await get<HostListJson>('/skep/hosts')
  return {
    domains: Hosts.map(({ Name, DisplayName, Routes, Certificate }) => ({
      name: DisplayName,
      ...defined({ asciiName: Name === DisplayName ? undefined : Name }),
      routes: Routes.map(({ Path, ServiceName, Features }) => ({
        path: Path,
        service: ServiceName,
        ...defined({ features: Features }),
      })),
      issuer: issuerOf(Certificate),
      ...defined({ expiresMs: timeOf(Certificate.NotAfter) }),
      problems: [...new Set([Certificate, ...Routes].flatMap(({ Trouble }) => Trouble || []))],
    })).sort(byName),
    warnings: Warnings.map(({ Hostname, ServiceName, Message }) =>
      [Hostname ?? ServiceName, Message].filter(Boolean).join(': '),
    ),
  }
}

const issuers = {
  authority: 'ACME server',
  root: 'Internal CA',
  secret: 'Supplied in a secret',
  off: '',
}

function issuerOf({
  Source,
  StandIn,
}: HostJson['Certificate'] & { readonly StandIn?: boolean }): string {
  return StandIn === true ? 'Internal CA (temporary)' : issuers[Source]
}

export async function readAccessKeys(get: Get): Promise<readonly AccessKey[]> {
  return (await get<readonly KeyJson[]>('/skep/keys')).map((key) => ({
    name: key.Name,
    role: key.Role,
    stack: key.Stack,
    state: key.State,
    ...defined({ expiresMs: timeOf(key.ExpiresAt ?? undefined) }),
  }))
}

type AuditJson = Readonly<Record<'Time' | 'Who' | 'From' | 'What', string>>

const auditEntriesMax = 100

export async function readAudit(get: Get): Promise<readonly AuditEntry[]> {
  return (await get<readonly AuditJson[]>('/skep/audit'))
    .slice(-auditEntriesMax)
    .reverse()
    .map(({ Time, Who, From, What }) => ({
      atMs: Date.parse(Time),
      who: Who,
      from: From,
      what: What,
    }))
}

function timeOf(text: string | undefined): number | undefined {
  return text === undefined ? undefined : Date.parse(text)
}

function byName(a: { readonly name: string }, b: { readonly name: string }): number {
  return a.name.localeCompare(b.name, 'en', { numeric: true })
}

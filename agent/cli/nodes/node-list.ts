// Implements `node ls`.

import { restartingMessage } from '../../../core/object/agent-restart.ts'
import { formatNames } from '../../../core/status/wording.ts'
import { compareVersions } from '../../base/api-version.ts'
import { type ApiClient, formatFilters } from '../api.ts'
import type { InfoJson, NodeJson, SwarmInfoJson, TlsInfoJson } from '../api-json.ts'
import type { CommandContext } from '../command.ts'
import { filtersOf } from '../flags/key-value.ts'
import { writeLines } from '../messages.ts'
import { capitalize, type ListForm, listFormat, writeList } from '../output/list.ts'
import { compareNatural } from '../output/natural-order.ts'

const namesMax = 8

const nodeForm: ListForm = {
  typeName: '*node.nodeContext',
  headings: {
    ID: 'ID',
    Self: '',
    Hostname: 'HOSTNAME',
    Status: 'STATUS',
    Availability: 'AVAILABILITY',
    ManagerStatus: 'MANAGER STATUS',
    EngineVersion: 'ENGINE VERSION',
    TLSStatus: 'TLS STATUS',
    AgentVersion: 'AGENT VERSION',
    IsBehind: '',
    IsTrusted: 'TRUSTED',
  },
  table:
    'table {{.ID}} {{if .Self}}*{{else}} {{ end }}\t{{.Hostname}}\t{{.Status}}\t{{.Availability}}\t{{.ManagerStatus}}\t{{.EngineVersion}}',
  raw: {
    full: 'node_id: {{.ID}}\nhostname: {{.Hostname}}\nstatus: {{.Status}}\navailability: {{.Availability}}\nmanager_status: {{.ManagerStatus}}\n',
    quiet: 'node_id: {{.ID}}',
  },
}

/**
 * The table for a cluster with mixed agent versions, which has an additional column for the
 * version.
 */
const mixedForm: ListForm = {
  ...nodeForm,
  table: `${nodeForm.table}\t{{.AgentVersion}}{{if .IsBehind}} (behind){{end}}`,
}

function newestAgent(nodes: readonly NodeJson[]): string | undefined {
  return nodes
    .flatMap(({ Agent }) => Agent?.Version ?? [])
    .toSorted(compareAgents)
    .at(-1)
}

/**
 * Compares the numeric parts of two agent versions. An unknown version compares as equal to every
 * version.
 */
function compareAgents(one: string | undefined, other: string | undefined): number {
  if (one === undefined || other === undefined) return 0
  const numbers = (version: string): string => version.replace(/[^\d.].*$/, '')
  return compareVersions(numbers(one), numbers(other))
}

export async function listNodes({ api, flags, io }: CommandContext): Promise<undefined> {
  const isQuiet = flags.isOn('quiet')
  const filters = formatFilters(filtersOf(flags.all('filter')))
  const nodes = await api.get<readonly NodeJson[]>('/nodes', { query: { filters } })
  const isInfoNeeded = nodes.length > 0 && !isQuiet
  const swarm = isInfoNeeded ? await ownSwarm(api, flags.text('format')) : {}
  const sorted = nodes.toSorted((one, other) =>
    compareNatural(one.Description?.Hostname ?? '', other.Description?.Hostname ?? ''),
  )
  const newest = newestAgent(nodes)
  const isBehind = (node: NodeJson): boolean =>
    newest !== undefined && compareAgents(node.Agent?.Version, newest) < 0
  const form = nodes.some(isBehind) ? mixedForm : nodeForm
  writeList(io.stdout, {
    form,
    format: listFormat(form, { format: flags.text('format'), isQuiet }),
    rows: sorted.map((node) => ({
      fields: { ...nodeFields(node, swarm), IsBehind: isBehind(node) },
    })),
  })
  // Scripts rely on the table's columns.
  if (!isQuiet && flags.text('format') === '')
    writeLines(io.stderr, [...untrustedNotes(sorted), ...sharedNameNotes(sorted)])
  return undefined
}

function untrustedNotes(nodes: readonly NodeJson[]): readonly string[] {
  const names = nodes.flatMap((node) =>
    node.IsUntrusted ? (node.Description?.Hostname ?? node.ID) : [],
  )
  if (names.length === 0) return []
  const all = ' To list all nodes, add --format "table {{.Hostname}}\\t{{.IsTrusted}}".'
  return [
    `As set with --trusted-nodes, only services that select ${formatNames(names, namesMax)} run there.${names.length > namesMax ? all : ''}`,
  ]
}

/** A node that is down may share its name with its replacement. */
function sharedNameNotes(nodes: readonly NodeJson[]): readonly string[] {
  const ready = nodes.filter(({ Status }) => Status?.State === 'ready')
  const names = [...Map.groupBy(ready, ({ Description }) => Description?.Hostname)].flatMap(
    ([name, alike]) => (name && alike.length > 1 ? name : []),
  )
  if (names.length === 0) return []
  return [
    `Several nodes are named ${formatNames(names, namesMax)}, so commands need their IDs. To rename a node, run "hostnamectl set-hostname NAME" and "agent restart" on it.`,
  ]
}

/**
 * Returns the swarm information of the connected node. The default table needs only the node's ID,
 * so /info is requested only for a custom format or if the ID is unknown.
 */
async function ownSwarm(api: ApiClient, format: string): Promise<SwarmInfoJson> {
  const nodeId = format === '' ? await api.nodeId() : undefined
  if (nodeId !== undefined) return { NodeID: nodeId }
  const info = await api.get<InfoJson>('/info')
  return info.Swarm ?? {}
}

function nodeFields(node: NodeJson, swarm: SwarmInfoJson): Readonly<Record<string, unknown>> {
  const manager = node.ManagerStatus
  const isPromoting = manager?.IsNonVoter === true && manager.Reachability !== 'unreachable'
  const reachability = isPromoting ? 'promoting' : (manager?.Reachability ?? '')
  const isRestarting = node.Status?.State === 'unknown' && node.Status.Message === restartingMessage
  return {
    ID: node.ID,
    Self: node.ID === swarm.NodeID,
    Hostname: node.Description?.Hostname ?? '',
    Status: isRestarting ? 'Restarting' : capitalize(node.Status?.State ?? ''),
    Availability: capitalize(node.Spec?.Availability ?? ''),
    ManagerStatus: capitalize(manager?.Leader === true ? 'leader' : reachability),
    EngineVersion: node.Description?.Engine?.EngineVersion ?? '',
    AgentVersion: node.Agent?.Version ?? '',
    IsTrusted: node.IsUntrusted !== true,
    TLSStatus: tlsStatus(node.Description?.TLSInfo ?? {}, swarm.Cluster?.TLSInfo ?? {}),
  }
}

function tlsStatus(node: TlsInfoJson, cluster: TlsInfoJson): string {
  const textOf = (info: TlsInfoJson): string =>
    [info.TrustRoot, info.CertIssuerSubject, info.CertIssuerPublicKey].join('\n').trim()
  if (textOf(node) === '' || textOf(cluster) === '') return 'Unknown'
  return textOf(node) === textOf(cluster) ? 'Ready' : 'Needs Rotation'
}

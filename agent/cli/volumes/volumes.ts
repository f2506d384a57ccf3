// Implements `volume create`, `inspect`, `ls`, `prune` and `rm` across all nodes. Unreachable nodes
// are reported on standard error.

import { hasCode } from '../../../core/base/error.ts'
import { isId } from '../../../core/base/id.ts'
import type { DataAction } from '../../../core/object/volume/data-report.ts'
import { summarizeMissed } from '../../../core/status/wording.ts'
import { formatFilters, type Query } from '../api.ts'
import type { NodeJson, VolumeJson } from '../api-json.ts'
import { type CommandContext, exitError, forEachName } from '../command.ts'
import { filtersOf, recordOf } from '../flags/key-value.ts'
import {
  confirm,
  type WarningsJson,
  writeLine,
  writeLines,
  writePruned,
  writeWarning,
  writeWarnings,
} from '../messages.ts'
import { nodeReference } from '../nodes/node-reference.ts'
import { type InspectedObject, inspectAll } from '../output/inspect.ts'
import {
  formatLabels,
  formatList,
  type ListForm,
  type ListRow,
  listFormat,
  writeList,
} from '../output/list.ts'
import { compareNatural } from '../output/natural-order.ts'
import { listShape } from '../output/table.ts'
import { formatDecimalBytes } from '../output/units.ts'
import { usualWidth } from '../output/wrap.ts'
import { formatStatus } from './volume-status.ts'

interface MissedJson {
  readonly Missed?: readonly { readonly Hostname?: string; readonly Reason?: string }[]
}

const unknown = 'N/A'
/** The default table shortens its STATUS column to fit, unless very long names leave too little room. */
const statusWidthMin = 30

const volumeForm: ListForm = {
  typeName: '*formatter.volumeContext',
  headings: {
    Name: 'VOLUME NAME',
    Driver: 'DRIVER',
    Scope: 'SCOPE',
    Mountpoint: 'MOUNTPOINT',
    Labels: 'LABELS',
    Links: 'LINKS',
    Size: 'SIZE',
    Node: 'NODE',
    Status: 'STATUS',
    Protection: 'PROTECTION',
    Availability: 'AVAILABILITY',
    Group: 'GROUP',
  },
  table: 'table {{.Driver}}\t{{.Name}}\t{{.Node}}\t{{.Status}}\t{{.Protection}}',
}
const sizesTable =
  'table {{.Driver}}\t{{.Name}}\t{{.Node}}\t{{.Size}}\t{{.Status}}\t{{.Protection}}'

/** Resolves a flag that names a node to a query parameter with the node's ID. */
export async function nodeQuery({ api, flags }: CommandContext, flag = 'node'): Promise<Query> {
  const name = flags.text(flag)
  if (!flags.isSet(flag)) return {}
  // An empty value is rejected, so that an unset shell variable cannot remove volumes from all
  // nodes.
  if (name === '') throw exitError(`--${flag} is empty: specify a node, or omit the flag`, 1)
  const reference = await nodeReference(api, name)
  try {
    const node = await api.get<NodeJson>(`/nodes/${encodeURIComponent(reference)}`)
    return { node: node.ID }
  } catch (error) {
    // The node may have been removed from the cluster. Its ID is still accepted, because the
    // managers can still have records of its volumes.
    if (isId(name) && hasCode(error, 'not-found')) return { node: name }
    throw error
  }
}

function warnOfUnreachableNodes({ io }: CommandContext, { Missed = [] }: MissedJson): void {
  // Duplicate warnings are removed. They occur because a machine that has rejoined the cluster is
  // also listed under its former node IDs.
  const texts = summarizeMissed(
    Missed.map(({ Hostname: name = '', Reason: reason = '' }) => ({ name, reason })),
  ).map(({ name, reason }) => `Volumes on ${name} could not be checked: ${reason}`)
  for (const text of new Set(texts)) writeWarning(io, text)
}

export async function listVolumes(context: CommandContext): Promise<undefined> {
  const { api, flags, io } = context
  const hasSizes = flags.isOn('size')
  const answer = await api.get<MissedJson & { readonly Volumes?: readonly VolumeJson[] }>(
    '/skep/volumes',
    {
      query: {
        ...(await nodeQuery(context)),
        filters: formatFilters(filtersOf(flags.all('filter'))),
        size: hasSizes ? '1' : undefined,
      },
    },
  )
  const volumes = (answer.Volumes ?? []).toSorted(
    (one, other) =>
      compareNatural(one.Name, other.Name) || compareNatural(nodeOf(one), nodeOf(other)),
  )
  const isQuiet = flags.isOn('quiet') && flags.text('format') === ''
  const format = listFormat(volumeForm, { format: flags.text('format'), isQuiet: false })
  const usual = format === volumeForm.table && hasSizes ? sizesTable : format
  const width = flags.text('format') === '' ? statusWidth(volumes, usual) : Infinity
  const rows = volumes.map((volume) => rowOf(volume, formatStatus(volume, width)))
  // With --quiet, a volume name that exists on several nodes is printed only once, because the
  // output is used as the input of other commands.
  if (isQuiet) writeLines(io.stdout, [...new Set(volumes.map(({ Name }) => Name))])
  else writeList(io.stdout, { form: volumeForm, format: usual, rows })
  warnOfUnreachableNodes(context, answer)
  return undefined
}

/** Returns the width that the other columns of the table leave. */
function statusWidth(volumes: readonly VolumeJson[], table: string): number {
  const rows = volumes.map((volume) => rowOf(volume, ''))
  const lines = formatList({ form: volumeForm, format: table.replace('{{.Status}}\t', ''), rows })
  const used = lines.split('\n').reduce((most, { length }) => Math.max(most, length), 0)
  return Math.max(statusWidthMin, usualWidth - used - listShape.padding)
}

function nodeOf({ Node }: VolumeJson): string {
  return Node?.Hostname ?? ''
}

function rowOf(volume: VolumeJson, Status: string): ListRow {
  const { Name, Driver = '', Scope = '', Mountpoint = '', Labels, UsageData } = volume
  const size = UsageData?.Size
  return {
    fields: {
      Name,
      Driver,
      Scope,
      Mountpoint,
      Labels: formatLabels(Labels),
      Links: unknown,
      Size: size === undefined ? unknown : formatDecimalBytes(size, 4),
      Node: nodeOf(volume),
      Status,
      Protection: volume.Protection === undefined ? '' : volume.Protection.join(', ') || 'none',
      Availability: unknown,
      Group: unknown,
    },
    methods: { Label: (name: string) => Labels?.[name] ?? '' },
  }
}

export async function createVolume(context: CommandContext): Promise<undefined> {
  const { api, args, flags, io } = context
  const answer = await api.post<VolumeJson & WarningsJson>('/skep/volumes/create', {
    query: await nodeQuery(context),
    body: {
      Name: args[0] ?? '',
      Driver: flags.text('driver'),
      DriverOpts: recordOf(flags.all('opt')),
      Labels: recordOf(flags.all('label')),
    },
  })
  writeWarnings(io, answer)
  writeLine(io.stdout, answer.Name)
  return undefined
}

/** Implements `volume inspect`, which prints one object for each node that has the volume. */
export async function inspectVolumes(context: CommandContext): Promise<undefined> {
  const { api, args, flags, io } = context
  const query = await nodeQuery(context)
  const found: (() => InspectedObject)[] = []
  for (const name of args) {
    try {
      const path = `/skep/volumes/${encodeURIComponent(name)}`
      for (const value of await api.get<readonly VolumeJson[]>(path, { query })) {
        found.push(() => ({ value, text: JSON.stringify(value) }))
      }
    } catch (error) {
      found.push(() => {
        throw error
      })
    }
  }
  await inspectAll(io.stdout, {
    names: found.map((_, at) => String(at)),
    format: flags.text('format'),
    type: 'volume.Volume',
    isRawToo: true,
    find: async (at) => (found[Number(at)] as () => InspectedObject)(),
  })
  return undefined
}

export async function removeVolumes(context: CommandContext): Promise<undefined> {
  const { api, args, flags, io } = context
  const query = { ...(await nodeQuery(context)), force: flags.isOn('force') ? '1' : undefined }
  await forEachName(args, async (name) => {
    await api.delete(`/skep/volumes/${encodeURIComponent(name)}`, { query })
    writeLine(io.stdout, name)
  })
  return undefined
}

/** Implements `volume accept` and `volume discard`. */
export async function settleData(context: CommandContext, action: DataAction): Promise<undefined> {
  const { api, args, io } = context
  const query = await nodeQuery(context)
  await forEachName(args, async (name) => {
    const path = `/skep/volumes/${encodeURIComponent(name)}/${action}`
    writeWarnings(io, await api.post<WarningsJson | undefined>(path, { query }))
    writeLine(io.stdout, name)
  })
  return undefined
}

export async function pruneVolumes(context: CommandContext): Promise<undefined> {
  const { api, flags, io } = context
  const isAll = flags.isOn('all')
  const what = isAll ? 'all local volumes' : 'anonymous local volumes'
  const where = flags.text('node') === '' ? 'all nodes' : `node ${flags.text('node')}`
  const warning = `WARNING! This will remove ${what} on ${where} not used by at least one container.`
  const filters = { ...filtersOf(flags.all('filter')), ...(isAll ? { all: ['true'] } : {}) }
  const query = { ...(await nodeQuery(context)), filters: formatFilters(filters) }
  if (isAll) await warnOfSoleData(context, query)
  if (!flags.isOn('force') && !(await confirm(io, warning))) return undefined
  const report = await api.post<
    MissedJson & {
      readonly VolumesDeleted?: readonly string[]
      readonly SpaceReclaimed?: number
    }
  >('/skep/volumes/prune', { query })
  const names = report.VolumesDeleted ?? []
  writePruned(io, { what: 'Volumes', names, bytes: report.SpaceReclaimed })
  warnOfUnreachableNodes(context, report)
  return undefined
}

async function warnOfSoleData({ api, io }: CommandContext, query: Query): Promise<void> {
  try {
    const { Warnings } = await api.get<WarningsJson>('/skep/volume-prune', { query })
    for (const text of Warnings ?? []) writeWarning(io, `${text} The prune DELETES this data.`)
  } catch (error) {
    // A released agent has no preview.
    if (!hasCode(error, 'not-found', 'not-supported')) throw error
  }
}

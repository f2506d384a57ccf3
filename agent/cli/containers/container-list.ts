// Implements `container ls`, which lists the containers of the connected node in Docker's format.

import { formatTime } from '../../../core/base/time.ts'
import { formatFilters } from '../api.ts'
import type { CommandContext } from '../command.ts'
import { filtersOf } from '../flags/key-value.ts'
import { readInt } from '../flags/number.ts'
import { displayImage } from '../images/image-names.ts'
import { formatGoTime } from '../output/go-time.ts'
import {
  formatLabels,
  formatList,
  type ListForm,
  type ListRow,
  listFormat,
  writeList,
} from '../output/list.ts'
import { compareText } from '../output/natural-order.ts'
import { ellipsis, truncateId } from '../output/table.ts'
import { formatDecimalBytes, formatHumanDuration } from '../output/units.ts'

interface PortJson {
  readonly IP?: string
  readonly PrivatePort: number
  readonly PublicPort?: number
  readonly Type: string
}

interface ContainerJson {
  readonly Id: string
  readonly Names?: readonly string[] | null
  readonly Image?: string
  readonly ImageID?: string
  readonly Command?: string
  readonly Created?: number
  readonly Ports?: readonly PortJson[] | null
  readonly Labels?: Readonly<Record<string, string>> | null
  readonly State?: string
  readonly Status?: string
  readonly SizeRw?: number
  readonly SizeRootFs?: number
  readonly Mounts?: readonly {
    readonly Type?: string
    readonly Name?: string
    readonly Source?: string
  }[]
  readonly NetworkSettings?: { readonly Networks?: Readonly<Record<string, unknown>> | null } | null
}

const table =
  'table {{.ID}}\t{{.Image}}\t{{.Command}}\t{{.RunningFor}}\t{{.Status}}\t{{.Ports}}\t{{.Names}}'

const containerForm: ListForm = {
  typeName: '*formatter.ContainerContext',
  headings: {
    ID: 'CONTAINER ID',
    Names: 'NAMES',
    Image: 'IMAGE',
    Command: 'COMMAND',
    CreatedAt: 'CREATED AT',
    RunningFor: 'CREATED',
    Ports: 'PORTS',
    State: 'STATE',
    Status: 'STATUS',
    Size: 'SIZE',
    Labels: 'LABELS',
    Mounts: 'MOUNTS',
    LocalVolumes: 'LOCAL VOLUMES',
    Networks: 'NETWORKS',
    Platform: 'PLATFORM',
  },
  table,
}

const [commandWidthMax, mountWidthMax] = [20, 15]

/** Runs `container ls`. */
export async function listContainers({ api, flags, io }: CommandContext): Promise<undefined> {
  const last = flags.isOn('latest') ? 1 : readInt(flags.text('last') || '-1')
  const format = listFormat(containerForm, {
    format: flags.text('format'),
    isQuiet: flags.isOn('quiet'),
  })
  const hasSize = flags.isOn('size') || /\.Size\b/.test(format)
  const shown = { isWhole: flags.isOn('no-trunc'), nowMs: io.now() }
  // Render a dummy row first, so that an invalid template is reported even when there are no
  // containers.
  formatList({ form: containerForm, format, rows: [rowOf({ Id: '' }, shown)] })
  const containers = await api.get<readonly ContainerJson[]>('/containers/json', {
    query: {
      all: flags.isOn('all') ? '1' : undefined,
      limit: last > 0 ? String(last) : undefined,
      size: hasSize ? '1' : undefined,
      filters: formatFilters(filtersOf(flags.all('filter'))),
    },
  })
  writeList(io.stdout, {
    form: containerForm,
    isWhole: shown.isWhole,
    format: format === table && flags.isOn('size') ? `${table}\t{{.Size}}` : format,
    rows: containers.map((container) => rowOf(container, shown)),
  })
  return undefined
}

function rowOf(
  container: ContainerJson,
  { isWhole, nowMs }: { readonly isWhole: boolean; readonly nowMs: number },
): ListRow {
  const { Id: id, Image: image = '', Labels: labels, Mounts: mounts = [] } = container
  const createdMs = (container.Created ?? 0) * 1000
  const command = isWhole ? container.Command : ellipsis(container.Command ?? '', commandWidthMax)
  const sources = mounts.map(({ Name, Source = '' }) => Name || Source)
  return {
    fields: {
      ID: isWhole ? id : truncateId(id),
      // A name with a second slash, such as "/web/db", is an alias. Docker creates it when another
      // container uses --link to refer to this container. Aliases are shown only if `isWhole` is
      // true.
      Names: (container.Names ?? [])
        .map((name) => name.replace(/^\//, ''))
        .filter((name) => isWhole || !name.includes('/'))
        .join(','),
      Image: image === '' ? '<no image>' : isWhole ? image : shortImage(image),
      Command: JSON.stringify(command ?? ''),
      CreatedAt: formatGoTime(formatTime(createdMs)),
      RunningFor: `${formatHumanDuration(nowMs - createdMs)} ago`,
      Ports: formatPorts(container.Ports ?? []),
      State: container.State ?? '',
      Status: container.Status ?? '',
      Size: formatSize(container),
      Labels: formatLabels(labels),
      Mounts: sources.map((name) => (isWhole ? name : ellipsis(name, mountWidthMax))).join(','),
      LocalVolumes: String(mounts.filter(({ Type }) => Type === 'volume').length),
      Platform: null,
      Networks: Object.keys(container.NetworkSettings?.Networks ?? {}).join(','),
    },
    methods: { Label: (name) => labels?.[name] ?? '' },
  }
}

/** Returns the image name without its digest, or the short ID of an image that has no name. */
function shortImage(image: string): string {
  return displayImage(image.replace(/^sha256:(.{12}).*$/, '$1').replace(/@.*/, ''))
}

function formatSize({ SizeRw = 0, SizeRootFs = 0 }: ContainerJson): string {
  const own = formatDecimalBytes(SizeRw, 3)
  return SizeRootFs > 0 ? `${own} (virtual ${formatDecimalBytes(SizeRootFs, 3)})` : own
}

interface PortGroup {
  readonly ip: string
  readonly type: string
  readonly first: number
  last: number
}

/**
 * Formats ports, and combines consecutive ports into ranges: "0.0.0.0:80-81->80-81/tcp, 90/udp".
 */
export function formatPorts(ports: readonly PortJson[]): string {
  const sorted = ports.toSorted(
    (a, b) =>
      a.PrivatePort - b.PrivatePort ||
      compareText(a.IP ?? '', b.IP ?? '') ||
      (a.PublicPort ?? 0) - (b.PublicPort ?? 0) ||
      compareText(a.Type, b.Type),
  )
  // For each address and protocol, `open` holds the latest port range, which the next port can
  // still extend. `closed` holds the finished ranges. The output lists `closed` first and then
  // `open`, each in insertion order.
  const open = new Map<string, PortGroup>()
  const closed: PortGroup[] = []
  const moved: string[] = []
  for (const { IP: ip = '', PrivatePort: port, PublicPort: outside, Type: type } of sorted) {
    if (ip !== '' && outside !== port) {
      moved.push(`${hostPort(ip, String(outside ?? 0))}->${port}/${type}`)
      continue
    }
    const key = `${ip}/${type}`
    const group = open.get(key)
    if (group !== undefined && port === group.last + 1) {
      group.last = port
      continue
    }
    if (group !== undefined) closed.push(group)
    open.set(key, { ip, type, first: port, last: port })
  }
  return [...[...closed, ...open.values()].map(formatGroup), ...moved].join(', ')
}

function formatGroup({ ip, type, first, last }: PortGroup): string {
  const range = first === last ? String(first) : `${first}-${last}`
  return `${ip === '' ? '' : `${hostPort(ip, range)}->`}${range}/${type}`
}

function hostPort(ip: string, port: string): string {
  return ip.includes(':') ? `[${ip}]:${port}` : `${ip}:${port}`
}

// Test fixtures for the runtime's stored data: containers that are only configured, and images with
// one layer and one file.

import { digestOf } from '../../../../agent/base/sha256.ts'
import type { ImageIndex } from '../../../../agent/containers/images/image-index.ts'
import type { ResolvedConfig } from '../../../../agent/containers/runtime/container.ts'
import {
  Containers,
  type ContainersOptions,
} from '../../../../agent/containers/runtime/containers.ts'
import type { Disk } from '../../../../agent/storage/disk.ts'

export function containerOf(number: number): ResolvedConfig {
  return {
    id: number.toString(16).padStart(64, '0'),
    name: `c${number}`,
    createdAtMs: number,
    labels: {},
    image: { id: 'sha256:1', reference: 'web' },
    entrypoint: [],
    command: [],
    env: [],
    folder: '',
    user: '',
    groups: [],
    hostname: '',
    isTty: false,
    hasInput: false,
    hasInit: false,
    stopSignal: 15,
    stopGraceMs: 1,
    mounts: [],
    isReadOnly: false,
    shmBytes: 1,
    devices: [],
    network: 'none',
    endpoints: [],
    ports: [],
    hosts: [],
    dns: { nameservers: [], search: [], options: [] },
    limits: {},
    ulimits: [],
    sysctls: {},
    capabilityAdd: [],
    capabilityDrop: [],
    isPrivileged: false,
    hasNoNewPrivileges: false,
    seccomp: 'default',
    log: { driver: '', options: {} },
  }
}

type Given = Pick<ContainersOptions, 'directory' | 'files' | 'memoryDirectory' | 'log'>

/**
 * Opens the containers in a directory with stubbed dependencies. They cannot be started or stopped.
 */
export function openContainers(
  options: Given & {
    readonly after?: ContainersOptions['clock']['after']
    readonly hold?: ContainersOptions['images']['hold']
    readonly spare?: ContainersOptions['images']['spare']
    readonly volumes?: Partial<ContainersOptions['volumes']>
  },
): Containers {
  const none = (): void => undefined
  const { after = () => none, hold = none, spare = none, ...given } = options
  const parts = {
    images: {
      settleHolders: none,
      hold,
      spare,
      release: none,
      find: () => ({ id: '', layers: [] }),
    },
    mounts: { adopt: none, probe: none, release: none },
    networks: { locals: () => [], rebuildLost: none, settle: none, adopt: none, close: none },
    cgroups: { list: () => [], remove: () => true, limit: none, oomKills: () => 0 },
    clock: { nowMs: () => 5, after },
  } as unknown as ContainersOptions
  return new Containers({ ...parts, ...given } as ContainersOptions)
}

/**
 * Adds an image in the same order as the store, so that the layer is on disk before the index lists
 * it.
 */
export async function addImage(options: {
  readonly disk: Disk
  readonly index: ImageIndex
  readonly directory: string
  readonly number: number
  readonly content: Uint8Array
}): Promise<void> {
  const { disk, index, directory, number, content } = options
  const diffId = digestOf(Buffer.from(`layer ${number}`))
  const name = index.nextDirectory()
  const layers = `${directory}/layers`
  await disk.makeDirectory(`${layers}/new-${name}`)
  const file = await disk.open(`${layers}/new-${name}/fs`, 'create')
  await file.write(0, content)
  await file.sync()
  await file.close()
  await disk.syncDirectory(`${layers}/new-${name}`)
  await disk.rename(`${layers}/new-${name}`, `${layers}/${name}`)
  await disk.syncDirectory(layers)
  const sizes = { sizeBytes: 1, archiveBytes: 1, usedAtMs: number }
  index.layers.set(diffId, { diffId, folder: name, ...sizes })
  await index.save()
  const rootfs = { type: 'layers', diff_ids: [diffId] }
  const source = Buffer.from(
    JSON.stringify({ architecture: 'amd64', os: 'linux', config: {}, rootfs }),
  )
  type Row = Parameters<ImageIndex['add']>[0]
  const document = { diffIds: [diffId] } as unknown as Row['document']
  const row = { id: digestOf(source), document, references: [`web:${number}`] }
  await index.add({ ...row, isKept: true, isNamed: false, usedAtMs: number }, source)
}

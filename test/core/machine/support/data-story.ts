// Generates random scenarios with lost disks, replaced directories, wiped data, returning nodes,
// restored cluster state, wrong clocks and a second cluster with the same backup target. The service
// behaves like a database: it initializes an empty directory, and then adds rows. The rules are:
//
//   1. A row that has reached a copy or a backup still exists somewhere, unless a fault or the stated
//      retention has removed its last instance.
//   2. Retention never removes the last backup of a database, or the backup of another cluster. A node
//      that cannot reach its manager removes only its own backups.
//   3. No task initializes a directory in the place of protected data, unless a user has accepted it.

import { CodedError } from '../../../../core/base/error.ts'
import { below, numberedRandom, type Random } from '../../../../core/base/random.ts'
import { dayMs } from '../../../../core/base/time.ts'
import type { Command } from '../../../../core/command/command.ts'
import { checkRestored } from '../../../../core/command/volume/move.ts'
import type { ServiceSpec } from '../../../../core/object/service.ts'
import { restoredIdentity } from '../../../../core/object/volume/restored-identity.ts'
import { type Backup, expiredOf, nextStamp } from '../../../../core/object/volume/retention.ts'
import { parseRetention } from '../../../../core/object/volume/storage-labels.ts'
import { knownIdentity } from '../../../../core/store/volume-data.ts'
import { type PlantedFault, StorageNodes } from './storage-nodes.ts'
import { type VolumeContent, weigh } from './volume-disk.ts'

export type PlantedDataFault = PlantedFault | 'no-cluster'

const nodes = ['n1', 'n2', 'n3'] as const
const name = 'data'
const stepsMax = 30

/** Runs the scenario for a seed. Returns the violation and the preceding events, if there is one. */
export function dataFault(seed: number, planted?: PlantedDataFault): string | undefined {
  const story = new DataStory(seed, planted)
  for (let step = 0; step < stepsMax && story.fault === undefined; step++) story.step()
  return story.fault && `${story.fault} after ${story.told.join(', ')}`
}

interface StoredBackup extends Backup {
  readonly site: StorageNodes
  readonly node: string
  readonly content: VolumeContent
}

class DataStory {
  readonly told: string[] = []
  fault: string | undefined
  readonly #random: Random
  readonly #planted: PlantedDataFault | undefined
  readonly #site: StorageNodes
  readonly #otherSite = new StorageNodes(['n1'])
  readonly #reached = new Set<string>()
  /** The directories that have taken the place of data with a backup, until a user accepts them. */
  readonly #impostors = new Set<VolumeContent | undefined>()
  readonly #backedUp = new Set<VolumeContent | undefined>()
  readonly #clocksAheadMs = new Map<string, number>()
  #backups: readonly StoredBackup[] = []
  #restoreState: () => void
  #serial = 0

  constructor(seed: number, planted: PlantedDataFault | undefined) {
    this.#random = numberedRandom(seed)
    this.#planted = planted
    this.#site = new StorageNodes(nodes, planted === 'no-cluster' ? undefined : planted)
    this.#site.areHostDirectories = this.#pick(true, false)
    this.#site.onCopied = (content) => this.#reach(content)
    this.#site.onDropping = (content) => this.#excuseDropped(content)
    this.#site.cluster.submit({ type: 'service.create', spec: specOf(this.#pick(2, 3)) })
    this.#otherSite.cluster.submit({ type: 'service.create', spec: specOf(1) })
    for (const site of [this.#site, this.#otherSite]) site.advance(4_000, () => this.#write(site))
    this.#restoreState = this.#site.cluster.backUpState()
  }

  step(): void {
    const node = this.#pick<string>(
      ...nodes,
      ...nodes.filter((each) => isWriting(this.#site, each)),
    )
    const actions = Object.entries(this.#actions(node))
    const [action, act] = actions[below(this.#random, actions.length)] ?? []
    this.told.push(`${action} ${node}`)
    try {
      act?.()
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      this.told.push('(refused)')
    }
    this.#excuseMissing()
    this.#site.advance(100 * (1 + below(this.#random, this.#pick(10, 80))), () =>
      this.#write(this.#site),
    )
    const [lost] = this.#missing()
    if (lost !== undefined) this.fault ??= `Skep has destroyed the last instance of ${lost}`
    if (this.#pick(true, false)) for (const each of nodes) this.#backUp(this.#site, each)
  }

  #actions(node: string): Readonly<Record<string, () => void>> {
    const { cluster } = this.#site
    const { disk, isCut, id: toNodeId } = cluster.worker(node)
    const submit = (command: Command) => (): void => void cluster.submit(command)
    const reboot = (): void => cluster.restart(node, { isReboot: true })
    const replace = (): void => {
      const wasBackedUp = this.#backedUp.has(disk.content(name)) && isWriting(this.#site, node)
      disk.replace(name)
      if (wasBackedUp) this.#impostors.add(disk.content(name))
    }
    return {
      reboot,
      'lose the disk of': () => {
        replace()
        reboot()
      },
      'put other files on': () => {
        replace()
        disk
          .content(name)
          ?.set('database', ++this.#serial)
          .set('bulk', 0)
        reboot()
      },
      'boot without the disk': () => {
        disk.unmount(name)
        reboot()
      },
      'boot with the disk': () => {
        disk.mountAll()
        reboot()
      },
      'wipe the data on': () => {
        if (!isWriting(this.#site, node) || !disk.content(name)?.has('bulk')) return
        disk.content(name)?.clear()
        disk.content(name)?.set('database', ++this.#serial)
      },
      'empty the directory and reboot': () => {
        if (isWriting(this.#site, node) && disk.content(name)?.has('bulk'))
          disk.content(name)?.clear()
        reboot()
      },
      [isCut ? 'repair' : 'cut']: () =>
        node === 'n1' || (isCut ? cluster.repair(node) : cluster.cut(node)),
      'step the clock of': () =>
        this.#clocksAheadMs.set(node, this.#pick(-400, 0, 9, 3_650) * dayMs),
      'move to': submit({ type: 'volume.move', name, toNodeId, isForced: false }),
      'force to': () => {
        cluster.submit({ type: 'volume.move', name, toNodeId, isForced: true })
        this.#excuseUnreported(toNodeId)
      },
      accept: () => {
        for (const each of nodes.map((host) => cluster.worker(host))) {
          if (each.isCut || !each.disk.hasLost([name])) continue
          each.disk.accept(name)
          // The user gives up the data, so a directory on an unmounted disk replaces nothing either.
          for (const content of each.disk.everything()) this.#impostors.delete(content)
          this.#site.identify(each, name)
          cluster.lookAtDisk(each.hostname)
        }
      },
      'restore on': () => this.#restore(node),
      'change the copies': () => {
        const { id, version } = cluster.view.named('service', 'pg') ?? {}
        cluster.submit({
          type: 'service.update',
          id,
          version,
          spec: specOf(this.#pick(1, 2, 3)),
          rollback: false,
        })
      },
      'back up the state': () => {
        this.#restoreState = cluster.backUpState()
      },
      'restore the state': this.#restoreState,
      'back up the other cluster': () => this.#backUp(this.#otherSite, 'n1'),
    }
  }

  #write(site: StorageNodes): void {
    for (const node of site === this.#site ? nodes : ['n1']) {
      const { disk } = site.cluster.worker(node)
      const content = disk.content(name)
      if (disk.reserved.has(name)) this.#impostors.delete(content)
      if (content === undefined || !isWriting(site, node)) continue
      if (this.#impostors.has(content))
        this.fault ??= `the task has started without its data on ${node}`
      if (content.size === 0) content.set('database', ++this.#serial).set('bulk', 0)
      if (site.cluster.nowMs % 1_000 === 0) content.set(`row ${++this.#serial}`, 0)
    }
  }

  /** A node backs up on whatever order it remembers. */
  #backUp(site: StorageNodes, node: string): void {
    const worker = site.cluster.worker(node)
    const { disk, storage, isCut } = worker
    const isOrdered =
      storage?.orders.groups.some(({ type }) => type === 'primary') && !disk.reserved.has(name)
    const identity = isOrdered && site.identify(worker, name)
    const content = new Map(disk.content(name))
    if (!identity || content.size === 0) return
    const own = {
      ...identity,
      clusterId: site === this.#site || this.#planted === 'no-cluster' ? 'a' : 'b',
    }
    const bootMs = this.#site.cluster.nowMs
    const facts = {
      timeMs: 20_000 * dayMs + bootMs + (this.#clocksAheadMs.get(node) ?? 0),
      isStream: false,
    }
    const stamp = nextStamp(this.#backups, {
      ...facts,
      origin: own,
      weightBytes: weigh(content),
      bootId: worker.incarnation,
      bootMs,
    })
    const all = [
      ...this.#backups,
      { ...facts, id: `${++this.#serial}`, stamp, site, node, content },
    ]
    disk.data.set(name, { hadFiles: true, ...disk.data.get(name), hasBackups: true })
    this.#backedUp.add(disk.content(name))
    this.#reach(content)
    const isConfirmed = !isCut && storage?.isRestored === false
    const expired = expiredOf(all, { keep: parseRetention('2'), own, isConfirmed }).map(
      ({ backup }) => backup,
    )
    this.#backups = all.filter((backup) => !expired.includes(backup))
    for (const backup of expired) {
      if (backup.site !== site) this.fault ??= 'retention has removed the backup of another cluster'
      if (backup.node !== node && isCut)
        this.fault ??= `${node} has removed a backup of ${backup.node} without a manager`
      const isKept = this.#backups.some(
        (each) => each.content.get('database') === backup.content.get('database'),
      )
      if (!isKept && backup.content.has('bulk'))
        this.fault ??= 'retention has removed the last backup of a database'
    }
    this.#excuseMissing()
  }

  #restore(node: string): void {
    const { cluster } = this.#site
    const { disk, id: nodeId, isCut, storage } = cluster.worker(node)
    const { stamp, content } = this.#backups[below(this.#random, this.#backups.length || 1)] ?? {}
    const isCopy =
      disk.reserved.has(name) || storage?.orders.groups.some(({ type }) => type !== 'primary')
    const clusterId = stamp?.origin.clusterId
    if (stamp === undefined || clusterId !== 'a' || isCut || isCopy) return
    checkRestored(cluster.view, { name, nodeId })
    const identity = restoredIdentity({
      id: stamp.origin.id,
      isStamped: true,
      backups: this.#backups,
      known: knownIdentity(cluster.view, nodeId, name),
      current: disk.data.get(name)?.identity,
      currentBytes: disk.check(name) === 'filled' ? weigh(disk.content(name)) : undefined,
      nodeId,
    })
    const aside = `${name}_restored-${++this.#serial}`
    disk.accept(name)
    disk.make([aside])
    for (const [key, value] of disk.content(name) ?? []) disk.content(aside)?.set(key, value)
    disk.content(name)?.clear()
    for (const [key, value] of content ?? []) disk.content(name)?.set(key, value)
    disk.data.set(name, { hadFiles: true, ...disk.data.get(name), identity, hasBackups: true })
    this.#impostors.delete(disk.content(name))
    cluster.lookAtDisk(node)
    cluster.submit({ type: 'volume.restored', name, nodeId })
  }

  #reach(content: VolumeContent): void {
    for (const key of content.keys()) if (key.startsWith('row')) this.#reached.add(key)
  }

  #missing(): readonly string[] {
    const disks = nodes.flatMap((node) => this.#site.cluster.worker(node).disk.everything())
    const all = [...disks, ...this.#backups.map(({ content }) => content)]
    return [...this.#reached].filter((row) => !all.some((content) => content.has(row)))
  }

  /** No node can foresee a fault between its last check of the primary and the deletion of its copy. */
  #excuseDropped(dropped: VolumeContent | undefined): void {
    const disks = nodes.flatMap((node) => this.#site.cluster.worker(node).disk.everything())
    for (const row of dropped?.keys() ?? []) {
      if (disks.some((content) => content !== dropped && content.has(row)))
        this.#reached.delete(row)
    }
  }

  /** A forced move gives up later changes. Only a copy that the managers know to be newer is kept. */
  #excuseUnreported(toNodeId: string): void {
    const { cluster } = this.#site
    const group = cluster.view.all('volume-group').find(({ move }) => move !== undefined)
    const rowsOn = (id = ''): VolumeContent => cluster.worker(id).disk.content(name) ?? new Map()
    const chosenMs = group?.copies.find(({ nodeId }) => nodeId === toNodeId)?.cutAtMs ?? 0
    const isKept = (row: string): boolean =>
      [toNodeId, group?.primaryId].some((id) => rowsOn(id).has(row))
    for (const { nodeId, cutAtMs = 0 } of group?.copies ?? []) {
      if (cutAtMs > chosenMs) continue
      for (const row of rowsOn(nodeId).keys()) if (!isKept(row)) this.#reached.delete(row)
    }
  }

  #excuseMissing(): void {
    for (const row of this.#missing()) this.#reached.delete(row)
  }

  #pick<const T>(...items: readonly [T, ...T[]]): T {
    return items[below(this.#random, items.length)] ?? items[0]
  }
}

function isWriting(site: StorageNodes, node: string): boolean {
  return [...site.cluster.worker(node).containers.values()].some(({ state }) => state === 'running')
}

function specOf(copies: number): ServiceSpec {
  return {
    name: 'pg',
    labels: {
      'skep.volume.copies': `${copies}`,
      'skep.volume.interval': '2s',
      'skep.backup.schedule': '* * * * *',
    },
    mode: { type: 'replicated', replicas: 1 },
    task: {
      container: { image: 'good', mounts: [{ type: 'volume', source: name, target: '/data' }] },
      restart: { condition: 'any', delayNs: 1e8 },
      networks: [],
      forceUpdate: 0,
    },
  }
}

// Generates random scenarios in which an operator adds, unmounts, renames and removes volumes, runs jobs
// that link volumes, and drains nodes, while nodes reboot and are cut off. One node is usually offline.
// Each container adds rows to its volumes, and these rules are checked:
//
//   1. A row that has reached a copy still exists, unless the operator has removed its volume.
//   2. A volume that is shown with a copy keeps that protection until its primary is lost.
//   3. A copy that is shown can take over, and has the rows of a complete round.
//   4. After all faults are repaired, all services run and all of their volumes have a copy.

import { CodedError } from '../../../../core/base/error.ts'
import { below, numberedRandom, type Random } from '../../../../core/base/random.ts'
import type { Command } from '../../../../core/command/command.ts'
import { usedPlaces } from '../../../../core/control/volume/volume-uses.ts'
import type { ServiceSpec } from '../../../../core/object/service.ts'
import { protectionOf } from '../../../../core/status/volume/volume-json.ts'
import { StorageNodes, tornValue } from './storage-nodes.ts'

const workers = ['n2', 'n3', 'n4'] as const
const extras = ['cache', 'files', 'uploads'] as const
const volumes = ['data', 'log', ...extras] as const
const stepsMax = 20

/** Runs the scenario for a seed. Returns the violation and the preceding events, if there is one. */
export function changeFault(seed: number): string | undefined {
  const story = new ChangeStory(seed)
  for (let step = 0; step < stepsMax && story.fault === undefined; step++) story.step()
  if (story.fault === undefined) story.end()
  return story.fault && `${story.fault} after ${story.told.join(', ')}`
}

class ChangeStory {
  readonly told: string[] = []
  fault: string | undefined
  readonly #random: Random
  readonly #site = new StorageNodes(['n1', ...workers])
  /** The volumes that the database mounts. */
  readonly #mounted = new Set<string>(['data'])
  /** The rows that have reached a copy. Each starts with the name of its volume. */
  readonly #reached = new Set<string>()
  readonly #protected = new Set<string>()
  #serial = 0

  constructor(seed: number) {
    this.#random = numberedRandom(seed)
    this.#site.onCopied = (content) => {
      for (const row of content.keys()) this.#reached.add(row)
    }
    this.#deploy('pg', this.#mounted)
    this.#deploy('logs', ['log'])
    this.#advance(4_000)
    this.#gather(['data', 'log'])
    this.#site.cluster.cut(this.#pick(...workers.filter((each) => each !== this.#nodeOf('data'))))
  }

  step(): void {
    const actions = this.#actions(this.#pick(...workers), this.#pick(...extras))
    const [action, act] = this.#pick(...Object.entries(actions))
    this.told.push(action)
    act()
    this.#advance(100 * (1 + below(this.#random, this.#pick(10, 60))))
    const disks = workers.flatMap((node) => this.#site.cluster.worker(node).disk.everything())
    const lost = [...this.#reached].find((row) => !disks.some((content) => content.has(row)))
    if (lost !== undefined) this.fault ??= `Skep has destroyed the last instance of "${lost}"`
  }

  end(): void {
    this.#repair(workers)
    this.#remove('job')
    this.#advance(10_000)
    this.#gather([...this.#mounted])
    this.#deploy('pg', this.#mounted)
    const isDone = (name: string): boolean => this.#isWritten(name) && this.#isShown(name)
    const names = [...this.#mounted, 'log']
    if (!this.#until(() => names.every(isDone)))
      this.fault ??= `${names.find((name) => !isDone(name))} has no task or no copy`
  }

  #actions(node: string, extra: string): Readonly<Record<string, () => void>> {
    const { cluster } = this.#site
    const { isCut } = cluster.worker(node)
    const other = this.#pick(...extras, 'log')
    const remount = (from: string, to?: string) => (): void => {
      this.#mounted.delete(from)
      if (to !== undefined) this.#mounted.add(to)
      this.#deploy('pg', this.#mounted)
    }
    return {
      [`add ${extra}`]: remount('', extra),
      [`unmount ${extra}`]: remount(extra),
      [`rename ${extra} to ${other}`]: remount(extra, other),
      [`remove ${extra}`]: () => {
        remount(extra)()
        this.#remove('job')
        this.#advance(2_000)
        this.#removeVolume(extra)
      },
      [`run a job with ${other}`]: () => this.#deploy('job', ['data', other]),
      'remove the job': () => this.#remove('job'),
      [`drain ${node} briefly`]: () => {
        this.#setNode(node, 'drain')
        this.#advance(3_000)
        this.#setNode(node, 'active')
      },
      [`move to ${node}`]: () => this.#move('data', node, false),
      [`reboot ${node}`]: () => cluster.restart(node, { isReboot: true }),
      [`${isCut ? 'repair' : 'cut'} ${node}`]: () =>
        isCut ? cluster.repair(node) : cluster.cut(node),
      'new leader': () => cluster.changeLeader(),
      'lose the primary': () => this.#losePrimary(),
    }
  }

  #removeVolume(name: string): void {
    const { cluster } = this.#site
    const node = this.#nodeOf(name)
    if (node === undefined || cluster.worker(node).isCut || this.#isWritten(name)) return
    if (!this.#try({ type: 'volume.remove', name })) return
    cluster.worker(node).disk.remove(name)
    cluster.lookAtDisk(node)
    this.#protected.delete(name)
    this.#advance(1_000)
    for (const row of this.#reached) if (row.startsWith(name)) this.#reached.delete(row)
  }

  /** Cuts the database's node off, and starts each of its volumes from the copy that is shown. */
  #losePrimary(): void {
    const { cluster } = this.#site
    const lost = this.#nodeOf('data') ?? ''
    const others = workers.filter((each) => each !== lost)
    if (!cluster.worker(lost).isCut) cluster.cut(lost)
    this.#repair(others)
    const stateOf = (node: string) => cluster.view.get('node', node)?.status.state
    this.#until(() => stateOf(lost) === 'down' && others.every((each) => stateOf(each) === 'ready'))
    this.#advance(2_000)
    for (const name of volumes.filter(
      (each) => this.#nodeOf(each) === lost && this.#isShown(each),
    )) {
      const isMoved = (): boolean => this.#nodeOf(name) !== lost
      if (!isMoved() && others.some((node) => this.#move(name, node, true))) this.#until(isMoved)
      const values = [
        ...(cluster
          .worker(this.#nodeOf(name) ?? '')
          .disk.content(name)
          ?.values() ?? []),
      ]
      if (!isMoved() || values.includes(tornValue))
        this.fault ??= `the copy of ${name} was shown, but cannot be used`
    }
    this.#repair([lost])
    this.#advance(this.#pick(1_000, 10_000))
  }

  /** Brings volumes to the node of the first one, as the waiting task advises. */
  #gather([first = '', ...others]: readonly string[]): void {
    const { view } = this.#site.cluster
    for (const name of others) {
      this.#until(() => {
        if (view.all('volume-group').some(({ move }) => move !== undefined)) return false
        const [home = '', node = home] = [this.#nodeOf(first), this.#nodeOf(name)]
        if (node !== home) this.#move(name, home, false)
        return node === home
      })
    }
  }

  #look(): void {
    const { cluster } = this.#site
    for (const node of workers) {
      const { containers, disk } = cluster.worker(node)
      const running = [...containers.values()].filter(({ state }) => state === 'running')
      for (const name of running.flatMap((each) => each.volumes)) {
        const content = disk.content(name)
        if (content?.values().next().value === tornValue)
          this.fault ??= `a task has started with a part of ${name}`
        if (content?.size === 0 || cluster.nowMs % 2_000 === 0)
          content?.set(`${name} ${++this.#serial}`, 0)
      }
    }
    for (const name of volumes) {
      const isForced = cluster.view
        .all('volume-group')
        .some(({ names, move }) => names.includes(name) && move?.cause === 'forced')
      if (isForced) this.#protected.delete(name)
      else if (this.#isShown(name) && !this.#hasStaleCopy(name)) this.#protected.add(name)
      else if (this.#protected.has(name) && !this.#isShown(name))
        this.fault ??= `${name} has lost its copy`
    }
  }

  /** After a forced move, the other copies may be set aside before they are updated. */
  #hasStaleCopy(name: string): boolean {
    return this.#site.cluster.view
      .all('volume-group')
      .some(({ names, aheadIds = [] }) => names.includes(name) && aheadIds.length > 0)
  }

  #isShown(name: string): boolean {
    const nodeId = this.#nodeOf(name)
    return protectionOf(this.#site.cluster.view, { name, nodeId }).includes('copy')
  }

  #isWritten(name: string): boolean {
    return workers
      .flatMap((node) => [...this.#site.cluster.worker(node).containers.values()])
      .some((each) => each.state === 'running' && each.volumes.includes(name))
  }

  #nodeOf(name: string): string | undefined {
    return usedPlaces(this.#site.cluster.view, name)[0]?.nodeId
  }

  #deploy(name: string, sources: Iterable<string>): void {
    const spec = specOf(name, [...sources], ++this.#serial)
    const { id, version } = this.#site.cluster.view.named('service', name) ?? {}
    this.#site.cluster.submit(
      id === undefined
        ? { type: 'service.create', spec }
        : { type: 'service.update', id, version, spec, rollback: false },
    )
  }

  #remove(name: string): void {
    const { id } = this.#site.cluster.view.named('service', name) ?? {}
    if (id !== undefined) this.#site.cluster.submit({ type: 'service.remove', id })
  }

  #move(name: string, toNodeId: string, isForced: boolean): boolean {
    return this.#try({ type: 'volume.move', name, toNodeId, isForced })
  }

  #setNode(name: string, availability: 'active' | 'drain'): void {
    const { id, version, spec } = this.#site.cluster.view.get('node', name) ?? {}
    this.#site.cluster.submit({ type: 'node.update', id, version, spec: { ...spec, availability } })
  }

  #repair(nodes: readonly string[]): void {
    const { cluster } = this.#site
    for (const node of nodes) if (cluster.worker(node).isCut) cluster.repair(node)
  }

  /** Submits a command, and reports whether the leader has accepted it. */
  #try(command: Command): boolean {
    try {
      this.#site.cluster.submit(command)
      return true
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      return false
    }
  }

  #until(isMet: () => boolean): boolean {
    for (let ms = 0; ms < 120_000; ms += 500) {
      if (isMet()) return true
      this.#advance(500)
    }
    return false
  }

  #advance(ms: number): void {
    this.#site.advance(ms, () => this.#look())
  }

  #pick<const T>(...items: readonly T[]): T {
    return items[below(this.#random, items.length)] as T
  }
}

function specOf(name: string, sources: readonly string[], forceUpdate: number): ServiceSpec {
  const mounts = sources.map(
    (source) => ({ type: 'volume', source, target: `/${source}` }) as const,
  )
  const isJob = name === 'job'
  return {
    name,
    labels: isJob ? {} : { 'skep.volume.copies': '2', 'skep.volume.interval': '2s' },
    mode: isJob
      ? { type: 'replicated-job', maxConcurrent: 1, totalCompletions: 1 }
      : { type: 'replicated', replicas: 1 },
    task: {
      container: { image: 'good', mounts },
      placement: { constraints: ['node.hostname!=n1'] },
      networks: [],
      forceUpdate,
    },
  }
}

// Generates random scenarios for a service with volumes on the small cluster. They include
// disconnections, reboots, unmounted disks, drains, updates, kills, leader changes, scaling,
// recreation of the service, and machines that leave and join again. Some volumes exist before the
// service. Each container continuously writes to its volumes, and these rules are checked:
//
//   1. A slot reads the value that it last wrote, so it never gets a different or empty disk. The
//      exception is a volume that no task has used, if its node is removed while its disk is missing.
//   2. No slot has two running containers, and no volume is written on two nodes, unless that was
//      already so before an upgrade.
//   3. All tasks run after all faults are repaired.

import { asId, type NodeId, type ServiceId } from '../../../../core/base/id.ts'
import { below, numberedRandom, type Random } from '../../../../core/base/random.ts'
import type { ServiceSpec } from '../../../../core/object/service.ts'
import { isWanted } from '../../../../core/object/task.ts'
import { type Container, SmallCluster } from './small-cluster.ts'

const nodes = ['n1', 'n2', 'n3', 'n4'] as const
const stepsMax = 25

/**
 * Runs the scenario for a seed. Returns the violation and the preceding events, or undefined on
 * success.
 */
export function volumeFault(seed: number): string | undefined {
  const story = new VolumeStory(seed)
  for (let step = 0; step < stepsMax; step++) {
    const fault = story.step()
    if (fault !== undefined) return `${fault} after ${story.told.join(', ')}`
  }
  const fault = story.end()
  return fault === undefined ? undefined : `${fault} after ${story.told.join(', ')}`
}

class VolumeStory {
  readonly told: string[] = []
  readonly #random: Random
  readonly #cluster = new SmallCluster()
  /** Maps each slot and volume to the last value that the slot wrote there. */
  readonly #written = new Map<string, number>()
  /** Maps each volume that was made by hand, and that no task has used yet, to its machine. */
  readonly #unused = new Map<string, string>()
  /** The unused volumes that the managers have forgotten, so that a slot may get an empty one. */
  readonly #forgotten = new Set<string>()
  readonly #order: 'start-first' | 'stop-first'
  readonly #sources: readonly string[]
  readonly #isUpgraded: boolean
  /** The host names of the nodes that left without notifying the manager, by their old node ID. */
  readonly #silent = new Map<NodeId, string>()
  #fault: string | undefined
  #writes = 0
  /** How long the containers take to stop, in milliseconds. The value is part of the image name. */
  #image = 500
  #replicas: number
  #id: ServiceId

  constructor(seed: number) {
    this.#random = numberedRandom(seed)
    for (const name of nodes.slice(1)) this.#cluster.startWorker(name)
    this.#cluster.advance(500)
    this.#order = this.#pick('start-first', 'stop-first')
    const own = 'data-{{.Task.Slot}}'
    this.#sources = this.#pick(['data'], [own], ['data', 'log'], [own, 'log-{{.Task.Slot}}'])
    this.#replicas = 1 + below(this.#random, 3)
    this.told.push(`${this.#replicas} x ${this.#sources.join('+')} ${this.#order}`)
    // In some scenarios, the tasks are placed before the cluster is upgraded to track volumes.
    this.#isUpgraded = below(this.#random, 4) === 0
    if (this.#isUpgraded) this.#upgrade(1)
    else if (below(this.#random, 2) === 0) this.#makeByHand()
    this.#id = this.#create()
    this.#advance(2_000)
    if (this.#isUpgraded) this.#upgrade(2)
  }

  /** Fills the first volume of each slot on a random node, as an operator might. */
  #makeByHand(): void {
    for (const slot of [1, 2, 3]) {
      const name = (this.#sources[0] ?? '').replace('{{.Task.Slot}}', `${slot}`)
      const found = nodes.find((each) => this.#cluster.worker(each).disk.content(name))
      const node = found ?? this.#pick(...nodes)
      const { disk } = this.#cluster.worker(node)
      disk.make([name])
      disk.content(name)?.set(`pg.${slot}`, -slot)
      this.#written.set(`pg.${slot} ${name}`, -slot)
      this.#unused.set(name, node)
      if (found === undefined) this.told.push(`${name} made on ${node}`)
      this.#cluster.lookAtDisk(node)
    }
    this.#advance(500)
  }

  #upgrade(stateLevel: number): void {
    this.told.push(`state version ${stateLevel}`)
    this.#cluster.stateLevel = stateLevel
    this.#cluster.restart('n1', { isReboot: false })
    this.#advance(1_000)
  }

  step(): string | undefined {
    this.told.push(this.#act())
    this.#look()
    this.#advance(100 * (1 + below(this.#random, 60)))
    return this.#fault
  }

  end(): string | undefined {
    for (const name of nodes) {
      this.#mount(name)
      if (this.#cluster.worker(name).isCut) this.#cluster.repair(name)
      this.#setNode(name, 'active')
    }
    this.#advance(1_000)
    this.#removeGone()
    this.#giveUpGone()
    this.#replicas = Math.max(1, this.#replicas)
    this.#update()
    this.#advance(180_000)
    const slots = new Set(this.#running().map(({ task }) => task.slot))
    if (this.#fault !== undefined || slots.size === this.#replicas) return this.#fault
    const tasks = this.#cluster.view.tasksOfService(this.#id).filter(isWanted)
    const states = tasks.map(
      ({ slot, nodeId = '-', status, desiredState }) =>
        `${slot}@${nodeId} ${status.state}/${desiredState} ${status.error ?? ''}`,
    )
    return `${slots.size} of ${this.#replicas} run (${states.join('; ')})`
  }

  #pick<T>(...items: readonly [T, ...T[]]): T {
    return items[below(this.#random, items.length)] ?? items[0]
  }

  #spec(): ServiceSpec {
    const mounts = this.#sources.map((source) => {
      return { type: 'volume', source, target: `/${source}` } as const
    })
    const container = { image: `busy:${this.#image}`, mounts }
    return {
      name: 'pg',
      labels: {},
      mode: { type: 'replicated', replicas: this.#replicas },
      update: { parallelism: 1, order: this.#order },
      task: { container, networks: [], forceUpdate: 0 },
    }
  }

  #create(): ServiceId {
    const { id } = this.#cluster.submit({ type: 'service.create', spec: this.#spec() })
    return asId<ServiceId>(id)
  }

  #update(): void {
    const version = this.#cluster.view.get('service', this.#id)?.version ?? 0
    const what = { id: this.#id, version, spec: this.#spec(), rollback: false }
    this.#cluster.submit({ type: 'service.update', ...what })
  }

  #setNode(name: string, availability: 'active' | 'drain'): void {
    const node = this.#cluster.view.get('node', this.#cluster.worker(name).id)
    if (node === undefined || node.spec.availability === availability) return
    const spec = { ...node.spec, availability }
    this.#cluster.submit({ type: 'node.update', id: node.id, version: node.version, spec })
  }

  /** Removes the old node objects of machines that have joined again. */
  #removeGone(): void {
    const ids = new Set(nodes.map((name) => this.#cluster.worker(name).id))
    for (const [name, host] of this.#unused) {
      const places = this.#cluster.view.get('volume', name)?.places ?? []
      const isMissing = this.#cluster.worker(host).disk.content(name) === undefined
      if (isMissing && !places.some(({ nodeId }) => ids.has(nodeId))) this.#forgotten.add(name)
    }
    for (const { id } of this.#cluster.view.all('node')) {
      if (!ids.has(id)) this.#cluster.submit({ type: 'node.remove', id, force: true })
    }
  }

  /**
   * Abandons the volumes of nodes that left without notice and whose disks were not recognized, as
   * the waiting tasks advise.
   */
  #giveUpGone(): void {
    const { view } = this.#cluster
    for (const { name, places } of view.all('volume')) {
      const gone = places.find(({ nodeId }) => view.get('node', nodeId) === undefined)
      if (gone === undefined) continue
      // If the task was assigned just as the node was disconnected, only the disk shows whether the
      // volume was created.
      const host = this.#silent.get(gone.nodeId)
      const isThere =
        host !== undefined && this.#cluster.worker(host).disk.content(name) !== undefined
      if (places.length === 1 && isThere) continue
      if (!this.#silent.has(gone.nodeId)) this.#fault ??= `${name} has not followed its disk`
      this.#cluster.submit({ type: 'volume.remove', name, nodeId: gone.nodeId })
    }
  }

  #mount(name: string): void {
    this.#cluster.worker(name).disk.mountAll()
    this.#cluster.lookAtDisk(name)
  }

  /** Performs a random action and returns its description. */
  #act(): string {
    const cluster = this.#cluster
    const name = this.#pick(...nodes)
    const { isCut, disk } = cluster.worker(name)
    switch (below(this.#random, 14)) {
      case 0:
      case 1:
        if (name === 'n1') return 'nothing'
        if (isCut) cluster.repair(name)
        else cluster.cut(name)
        return `${isCut ? 'repair' : 'cut'} ${name}`
      case 2: {
        disk.mountAll()
        // A node that never had a volume cannot detect a missing disk.
        const [lost] = disk.listed().names.slice(below(this.#random, 3))
        const how =
          lost === undefined ? '' : this.#pick('', ' without its disks', ` without ${lost}`)
        if (how !== '') disk.unmount(how.endsWith('disks') ? undefined : lost)
        cluster.restart(name, { isReboot: true })
        return `reboot ${name}${how}`
      }
      case 3:
        cluster.restart(name, { isReboot: false })
        return `restart the agent of ${name}`
      case 4:
        for (const each of nodes) this.#mount(each)
        return 'mount all'
      case 5:
        this.#setNode(name, 'drain')
        return `drain ${name}`
      case 6:
        for (const each of nodes) this.#setNode(each, 'active')
        return 'activate all'
      case 7:
        this.#image = 300 + ((this.#image + 700) % 3_000)
        this.#update()
        return 'update'
      case 8:
        this.#replicas = below(this.#random, 4)
        this.#update()
        return `scale ${this.#replicas}`
      case 9:
        cluster.changeLeader()
        return 'new leader'
      case 10: {
        const slot = `pg.${1 + below(this.#random, 3)}`
        cluster.kill(slot, 137)
        return `kill ${slot}`
      }
      case 11:
        if (name === 'n1') return 'nothing'
        if (isCut) this.#silent.set(cluster.rejoin(name), name)
        else cluster.rejoin(name)
        // Wait until the node has reported its volumes.
        this.#advance(500)
        return `${name} joins again${isCut ? ' after leaving without notice' : ''}`
      case 12:
        this.#removeGone()
        return 'remove nodes that are gone'
      default:
        cluster.submit({ type: 'service.remove', id: this.#id })
        this.#advance(100 * below(this.#random, 20))
        this.#id = this.#create()
        return 'remove and create'
    }
  }

  #advance(ms: number): void {
    for (let passed = 0; passed < ms && this.#fault === undefined; passed += 100) {
      this.#cluster.advance(100)
      this.#look()
    }
  }

  #running(): readonly Writer[] {
    return nodes.flatMap((name) => {
      const all = [...this.#cluster.worker(name).containers.values()]
      return all
        .filter(({ state }) => state === 'running')
        .map(({ task, volumes }) => ({ node: name, task, volumes }))
    })
  }

  /** Makes each running container verify its last write and write again. */
  #look(): void {
    this.#writes++
    const writers = this.#running()
    for (const { node, task, volumes } of writers) {
      const slot = `pg.${task.slot}`
      const other = writers.find((one) => one.task.slot === task.slot && one.task !== task)
      if (other !== undefined) this.#fault ??= `${slot} runs twice, on ${node} and ${other.node}`
      for (const name of volumes) {
        const elsewhere = writers.find((one) => one.node !== node && one.volumes.includes(name))
        if (elsewhere !== undefined && !this.#isUpgraded) {
          this.#fault ??= `${name} is written on ${node} and ${elsewhere.node}`
        }
        const content = this.#cluster.worker(node).disk.content(name)
        const last = this.#written.get(`${slot} ${name}`)
        const found = content?.get(slot)
        const isMadeByHand = last !== undefined && last < 0
        const isGivenUp = isMadeByHand && found === undefined && this.#forgotten.has(name)
        if (found !== last && !isGivenUp) {
          this.#fault ??= `${slot} does not find its last write in ${name} on ${node}`
        }
        this.#unused.delete(name)
        content?.set(slot, this.#writes)
        this.#written.set(`${slot} ${name}`, this.#writes)
      }
    }
  }
}

interface Writer extends Pick<Container, 'task' | 'volumes'> {
  readonly node: string
}

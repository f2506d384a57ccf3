// Volume story: a service with volumes on the small cluster, and what a seed makes happen to it: cuts, reboots,
// disks that are not mounted, drains, updates, kills, new leaders, scaling, the service removed and made anew, machines
// that leave and join anew. Some of its volumes are older than the service. All the time each container writes to its volumes, and is held to what must be:
//
//   a slot reads what it wrote last: it has the same disk, never an empty one
//   no slot has two containers that run, and no volume is written on two nodes, unless it was before
//   when all is well again, all run

import { asId, type NodeId, type ServiceId } from '../../../../core/base/id.ts'
import { below, numberedRandom, type Random } from '../../../../core/base/random.ts'
import type { ServiceSpec } from '../../../../core/object/service.ts'
import { isWanted } from '../../../../core/object/task.ts'
import { type Container, SmallCluster } from './small-cluster.ts'

const nodes = ['n1', 'n2', 'n3', 'n4'] as const
const stepsMax = 25

/** What went wrong in the story of this seed, and what had happened; undefined: nothing. */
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
  /** Slot and volume -> when it wrote there last. */
  readonly #written = new Map<string, number>()
  readonly #order: 'start-first' | 'stop-first'
  readonly #sources: readonly string[]
  readonly #isUpgraded: boolean
  /** Nodes that have left without a word, and their hosts. */
  readonly #silent = new Map<NodeId, string>()
  #fault: string | undefined
  #writes = 0
  /** How long its containers take to end. */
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
    // Sometimes the cluster is one that knew nothing of volumes when its tasks were placed.
    this.#isUpgraded = below(this.#random, 4) === 0
    if (this.#isUpgraded) this.#upgrade(1)
    else if (below(this.#random, 2) === 0) this.#makeByHand()
    this.#id = this.#create()
    this.#advance(2_000)
    if (this.#isUpgraded) this.#upgrade(2)
  }

  /** Somebody has put data into the first volume of each slot, wherever. */
  #makeByHand(): void {
    for (const slot of [1, 2, 3]) {
      const name = (this.#sources[0] ?? '').replace('{{.Task.Slot}}', `${slot}`)
      const found = nodes.find((each) => this.#cluster.worker(each).disk.content(name))
      const node = found ?? this.#pick(...nodes)
      const { disk } = this.#cluster.worker(node)
      disk.make([name])
      disk.content(name)?.set(`pg.${slot}`, -slot)
      this.#written.set(`pg.${slot} ${name}`, -slot)
      if (found === undefined) this.told.push(`${name} made on ${node}`)
      this.#cluster.lookAtDisk(node)
    }
    this.#advance(500)
  }

  #upgrade(stateLevel: number): void {
    this.told.push(`state level ${stateLevel}`)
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

  /** Who has joined anew is still among the nodes, until somebody removes what it was. */
  #removeGone(): void {
    const ids = new Set(nodes.map((name) => this.#cluster.worker(name).id))
    for (const { id } of this.#cluster.view.all('node')) {
      if (!ids.has(id)) this.#cluster.submit({ type: 'node.remove', id, force: true })
    }
  }

  /** As the waiting tasks advise, for disks of nodes that have said no good-bye and that were not recognized. */
  #giveUpGone(): void {
    const { view } = this.#cluster
    for (const { name, places } of view.all('volume')) {
      const gone = places.find(({ nodeId }) => view.get('node', nodeId) === undefined)
      if (gone === undefined) continue
      // Given out just when the node was cut off: nobody but who looks there knows whether it was made.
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

  /** Something happens; returns what, in words. */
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
        // A node that never had one cannot know that a disk is missing.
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
        // Until it has said what it has, nobody knows.
        this.#advance(500)
        return `${name} joins anew${isCut ? ', unheard' : ''}`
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

  /** Each container that runs reads what it has written, and writes again. */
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
        if (last !== content?.get(slot)) {
          this.#fault ??= `${slot} has another ${name} on ${node} than it wrote`
        }
        content?.set(slot, this.#writes)
        this.#written.set(`${slot} ${name}`, this.#writes)
      }
    }
  }
}

interface Writer extends Pick<Container, 'task' | 'volumes'> {
  readonly node: string
}

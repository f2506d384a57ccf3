// Stories of a stack whose services wait for each other: a seed draws what happens to it, up to power cuts of all nodes.
//
//   db (healthy) <- migrate (a job) <- web        web also names cache, as a plain list does
//
//   1. A version of web that has never run starts only after db was healthy and the last migration had succeeded.
//   2. After a power cut web starts after db, where nothing else is wrong.
//   3. Nobody waits without a word, and nobody who has run stays down because another one does.
//   4. With good versions all of it runs, whatever has happened.

import type { ServiceId } from '../../../../core/base/id.ts'
import { numberedRandom } from '../../../../core/base/random.ts'
import { isJob, type ServiceMode, type ServiceSpec } from '../../../../core/object/service.ts'
import { isWanted, type Task } from '../../../../core/object/task.ts'
import { create, isServing, open, service, setNode, update } from './one-service.ts'
import type { SmallCluster } from './small-cluster.ts'

const nodes = ['n1', 'n2', 'n3'] as const
const stepCount = 12
const lookMs = 50
/** What was there so short a time ago may have ended while somebody started for it. */
const lateMs = 1_500
/** The longest that one who has run waits for others, and what a start takes, also on another node. */
const gapMsMax = 60_000 + 30_000

const images = {
  db: ['well:1000', 'well:4000', 'sick', 'crash:300'],
  cache: ['good', 'broken', 'slow:4000'],
  migrate: ['done:300', 'done:6000', 'crash:300'],
  web: ['good', 'well:2000', 'good:2'],
} as const

type Name = keyof typeof images

const once: ServiceMode = { type: 'replicated-job', maxConcurrent: 1, totalCompletions: 1 }
const dependencies: Readonly<Record<Name, string>> = {
  db: '',
  cache: '',
  migrate: 'db:healthy',
  web: 'db:healthy,migrate:completed,cache',
}

function specOf(name: Name, image: string, forceUpdate = 0): ServiceSpec {
  const restart = name === 'migrate' ? { restart: { condition: 'none' } as const } : {}
  return {
    name,
    labels: { 'skep.depends-on': dependencies[name] },
    mode: name === 'migrate' ? once : { type: 'replicated', replicas: 1 },
    task: { container: { image }, networks: [], forceUpdate, ...restart },
  }
}

class Story {
  readonly cluster: SmallCluster = open('n2', 'n3')
  readonly #ids: Readonly<Record<Name, ServiceId>>
  /** When db was last healthy, and the last migration done. */
  readonly #thereMs = { db: 0, migrate: 0 }
  #servedAtMs = 0
  /** Versions of web that have run. */
  readonly #seen = new Set<string>()

  constructor() {
    const make = (name: Name): ServiceId => create(this.cluster, specOf(name, images[name][0]))
    this.#ids = { web: make('web'), migrate: make('migrate'), cache: make('cache'), db: make('db') }
  }

  tasks(name: Name): readonly Task[] {
    return this.cluster.view.tasksOfService(this.#ids[name])
  }

  deploy(name: Name, image: string): void {
    const { forceUpdate } = service(this.cluster, this.#ids[name]).spec.task
    update(this.cluster, this.#ids[name], specOf(name, image, forceUpdate + 1))
  }

  /** What is against the rules now. */
  look(): string | undefined {
    const { nowMs } = this.cluster
    const { job } = service(this.cluster, this.#ids.migrate)
    const isDone = this.tasks('migrate').some(
      ({ status, jobIteration }) => status.state === 'complete' && jobIteration === job?.iteration,
    )
    if (isDone) this.#thereMs.migrate = nowMs
    if (this.tasks('db').some(isServing)) this.#thereMs.db = nowMs
    const web = this.tasks('web')
    if (web.some(isServing) || this.#seen.size === 0) this.#servedAtMs = nowMs
    if (nowMs - this.#servedAtMs > gapMsMax) return `web has not served for ${gapMsMax} ms`
    for (const { spec, status, createdAtMs } of web) {
      const version = `${spec.container.image} ${spec.forceUpdate}`
      if (status.runningSinceMs === undefined || this.#seen.has(version)) continue
      this.#seen.add(version)
      const { db, migrate } = this.#thereMs
      // A health check takes its time after the start.
      const startedMs = status.runningSinceMs - (spec.container.image === 'well:2000' ? 2_000 : 0)
      // It is asked when the task is made; what ends while that one finds its node has been there.
      if (Math.min(db, migrate) < Math.min(startedMs - lateMs, createdAtMs)) {
        return `${version} ran first at ${status.runningSinceMs}, db was there at ${db}, its migration at ${migrate}`
      }
    }
    return undefined
  }

  /** Who waits at rest, and does not say for what. */
  silent(): string | undefined {
    const isSilent = ({ status, desiredState }: Task): boolean =>
      desiredState === 'ready' &&
      status.state === 'ready' &&
      !/(^|; )(waits for|failed)/.test(status.error ?? '')
    const found = (Object.keys(images) as Name[]).find((name) => this.tasks(name).some(isSilent))
    return found === undefined ? undefined : `${found} waits without a word`
  }

  /** True if all of it runs, or has completed. */
  isUp(): boolean {
    return (Object.keys(images) as Name[]).every((name) => {
      const { spec, job } = service(this.cluster, this.#ids[name])
      const wanted = isJob(spec.mode) ? 'complete' : 'running'
      return this.tasks(name).some(
        (task) =>
          isWanted(task) &&
          task.status.state === wanted &&
          task.jobIteration === job?.iteration &&
          task.spec.container.image === spec.task.container.image,
      )
    })
  }

  /** True if db and web have served for so long that nothing before counts. */
  isSettled(): boolean {
    return (['db', 'web'] as const).every((name) =>
      this.tasks(name).some(
        (task) =>
          isServing(task) && this.cluster.nowMs - (task.status.runningSinceMs ?? 0) > 30_000,
      ),
    )
  }

  describe(): string {
    return (Object.keys(images) as Name[])
      .flatMap((name) => {
        const { updateStatus } = service(this.cluster, this.#ids[name])
        const lines = this.tasks(name).map(
          ({ spec, status, desiredState, nodeId }) =>
            `    ${name} ${spec.container.image} on ${nodeId}: ${status.state} since ${status.atMs}, to be ${desiredState} ${status.error ?? ''}`,
        )
        return [`  ${name}: ${updateStatus?.state} ${updateStatus?.message ?? ''}`, ...lines]
      })
      .join('\n')
  }
}

/** Tells the story of that number. What went wrong, and after what; undefined if nothing did. */
export function tellOrderStory(seed: number): string | undefined {
  const random = numberedRandom(seed)
  const chance = (): number => random.uint32() / 2 ** 32
  const pick = <T>(items: readonly [T, ...T[]]): T =>
    items[Math.floor(chance() * items.length)] ?? items[0]
  const story = new Story()
  const { cluster } = story
  const told: string[] = []
  const spoilt = (fault: string): string =>
    `seed ${seed}: ${cluster.nowMs}: ${fault}\n${story.describe()}\n  after ${told.join('\n        ')}`
  const pass = (ms: number): string | undefined => {
    const untilMs = cluster.nowMs + ms
    while (cluster.nowMs < untilMs) {
      cluster.advance(lookMs)
      const fault = story.look()
      if (fault !== undefined) return fault
    }
    return undefined
  }
  /** All lose their power, and come back one after the other. */
  const cutPower = (): string | undefined => {
    const quiet = pass(pick([0, 40_000]))
    if (quiet !== undefined) return quiet
    // Who has just begun counts as failing, after some times.
    const isWell = story.isSettled() && nodes.every((name) => !cluster.worker(name).isCut)
    const cutMs = cluster.nowMs
    cluster.cutPower()
    let fault: string | undefined
    for (const name of nodes.toSorted(() => chance() - 0.5)) {
      cluster.restart(name, { isReboot: true })
      cluster.repair(name)
      fault ??= pass(Math.floor(chance() * 2_500))
    }
    if (!isWell || fault !== undefined) return fault
    fault = pass(30_000)
    const [dbMs = 0, webMs = 0] = (['db', 'web'] as const).map(
      (name) => story.tasks(name).find(isServing)?.status.runningSinceMs,
    )
    const isInOrder = cutMs < dbMs && dbMs < webMs
    return (
      fault ?? (isInOrder ? undefined : `after the power cut db ran at ${dbMs}, web at ${webMs}`)
    )
  }
  const act = (): string | undefined => {
    const name = pick(['db', 'cache', 'migrate', 'web', 'web'] as const)
    const node = pick(['n2', 'n3'] as const)
    const todo = pick([
      'deploy',
      'deploy',
      'deploy',
      'kill',
      'kill',
      'leader',
      'cut',
      'drain',
      'power',
    ])
    told.push(`${cluster.nowMs}: ${todo} ${name} ${node}`)
    switch (todo) {
      case 'deploy': {
        const image = pick(images[name])
        told.push(image)
        story.deploy(name, image)
        return undefined
      }
      case 'kill':
        cluster.kill(`${name}.1`, 137)
        return undefined
      case 'leader':
        cluster.changeLeader()
        return undefined
      case 'cut':
        if (cluster.worker(node).isCut) cluster.repair(node)
        else cluster.cut(node)
        return undefined
      case 'drain':
        for (const each of nodes) setNode(cluster, each, each === node ? 'drain' : 'active')
        return undefined
      default:
        return cutPower()
    }
  }
  const first = pass(30_000)
  if (first !== undefined) return spoilt(first)
  for (let step = 0; step < stepCount; step++) {
    const fault = act() ?? pass(200 + Math.floor(chance() * 15_000))
    if (fault !== undefined) return spoilt(fault)
  }
  const fault = pass(120_000) ?? story.silent()
  if (fault !== undefined) return spoilt(`at rest: ${fault}`)
  for (const name of nodes) {
    if (cluster.worker(name).isCut) cluster.repair(name)
    setNode(cluster, name, 'active')
  }
  for (const name of ['db', 'cache', 'migrate', 'web'] as const) story.deploy(name, images[name][0])
  cluster.advance(200_000)
  return story.isUp() ? undefined : spoilt('not all of it runs with good versions')
}

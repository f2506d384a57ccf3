// Generates random scenarios for a stack with dependencies, including power failures of all nodes.
//
//   db (healthy) <- migrate (a job) <- web        web also has a plain dependency on cache
//
// Each scenario checks these rules:
//
//   1. A new version of web starts only after db was healthy and the last migration succeeded.
//   2. After a power failure, web starts after db, unless there is another fault.
//   3. A waiting task reports why it waits, and a service that has run does not stay down because
//      a dependency is down.
//   4. Deploying good versions always brings the whole stack up.

import type { ServiceId } from '../../../../core/base/id.ts'
import { numberedRandom } from '../../../../core/base/random.ts'
import { isJob, type ServiceMode, type ServiceSpec } from '../../../../core/object/service.ts'
import { isWanted, type Task } from '../../../../core/object/task.ts'
import { create, isServing, open, service, setNode, update } from './one-service.ts'
import type { SmallCluster } from './small-cluster.ts'

const nodes = ['n1', 'n2', 'n3'] as const
const stepCount = 12
const lookMs = 50
/** The tolerance for a dependency that stops while its dependent task is starting. */
const lateMs = 1_500
/**
 * The longest dependency wait of a service that has run before, plus the time to start on any node.
 */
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
  /** The last times at which db was healthy and the latest migration was complete. */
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

  /** Returns a description of a rule that is currently violated, if any. */
  look(): string | undefined {
    const { nowMs } = this.cluster
    const { job } = service(this.cluster, this.#ids.migrate)
    const isDone = this.tasks('migrate').some(
      ({ status, jobIteration }) => status.state === 'complete' && jobIteration === job?.iteration,
    )
    if (isDone) this.#thereMs.migrate = nowMs
    if (this.tasks('db').some(isServing)) this.#thereMs.db = nowMs
    // A new leader may learn of a task's start and of its end between two looks.
    for (const { status } of this.tasks('db'))
      this.#thereMs.db = Math.max(this.#thereMs.db, status.runningSinceMs ?? 0)
    const web = this.tasks('web')
    if (web.some(isServing) || this.#seen.size === 0) this.#servedAtMs = nowMs
    if (nowMs - this.#servedAtMs > gapMsMax) return `web has not served for ${gapMsMax} ms`
    for (const { spec, status, createdAtMs } of web) {
      const version = `${spec.container.image} ${spec.forceUpdate}`
      // A version has also run if a fault ends its container before the first health check.
      const startedMs = status.state === 'starting' ? status.atMs : status.runningSinceMs
      if (startedMs === undefined || this.#seen.has(version)) continue
      this.#seen.add(version)
      const { db, migrate } = this.#thereMs
      // If the state `starting` was not reported, the container started before its health check.
      const checkMs =
        status.state !== 'starting' && spec.container.image === 'well:2000' ? 2_000 : 0
      // Dependencies are checked when a task is created, so they may stop while the task is being
      // scheduled.
      if (Math.min(db, migrate) < Math.min(startedMs - checkMs - lateMs, createdAtMs)) {
        return `${version} first ran at ${startedMs}, but db was last healthy at ${db} and the migration was last complete at ${migrate}`
      }
    }
    return undefined
  }

  /** Reports a service that is waiting without giving a reason. */
  silent(): string | undefined {
    const isSilent = ({ status, desiredState }: Task): boolean =>
      desiredState === 'ready' &&
      status.state === 'ready' &&
      !/(^|; )(waits for|failed)/.test(status.error ?? '')
    const found = (Object.keys(images) as Name[]).find((name) => this.tasks(name).some(isSilent))
    return found === undefined ? undefined : `${found} is waiting without giving a reason`
  }

  /** Reports whether every service is running or has completed. */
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

  /** Reports whether db and web have served long enough that earlier failures no longer count. */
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

/**
 * Runs the scenario for a seed. Returns the violation and the preceding events, or undefined on
 * success.
 */
export function runOrderScenario(seed: number): string | undefined {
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
  /** Cuts the power of all nodes, then restarts the nodes one at a time. */
  const cutPower = (): string | undefined => {
    const quiet = pass(pick([0, 40_000]))
    if (quiet !== undefined) return quiet
    // A service whose tasks repeatedly stop soon after starting counts as failing.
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
  return story.isUp() ? undefined : spoilt('the stack did not come up with good versions')
}

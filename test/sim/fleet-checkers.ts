// Checks a simulated fleet (fleet-faults.ts). The evidence is what the containers of each box have
// really done, and never what the manager believes about them.
//
//   order      A box starts a migration after its database, and a version after its own migration.
//   rollback   After a failed version, all connected boxes run the last version that ran well.
//   verdict    A revision is good only if its version has run and has not crashed.

import { contentOf } from '../../core/store/stack-history.ts'
import type { Container } from '../core/machine/support/small-cluster.ts'
import type { Site } from '../core/stack/support/site.ts'
import { fail } from './checkers.ts'

/** The name of each image ends with its version. */
function versionOf(image: string): number {
  return Number(image.split('_')[1])
}

/** A version has run well after this time on all connected boxes, which is four monitoring periods. */
const provingMs = 20_000

export class FleetChecker {
  readonly #site: Site
  readonly #databases = new Set<string>()
  /** The newest migration that each box has completed. It includes all earlier migrations. */
  readonly #schemas = new Map<string, number>()
  readonly #started = new Set<number>()
  /** The versions whose application or migration has failed. */
  readonly #failed = new Set<number>()
  /** When each box last started the application or suffered a fault. */
  readonly #steadySinceMs = new Map<string, number>()
  /** The last version that has certainly run well. */
  #proved = 0
  /** The versions that have started since then, and may have run for long enough. */
  readonly #tried = new Set<number>()

  constructor(site: Site) {
    this.#site = site
  }

  /** Records that a container has started, or that its program has exited. */
  observe(box: string, { task, state, exitCode }: Container): void {
    const version = versionOf(task.spec.container.image)
    const schema = this.#schemas.get(box) ?? 0
    if (state === 'ended') {
      if (exitCode === 0) this.#schemas.set(box, Math.max(schema, version))
      else this.#failed.add(version)
    } else if (task.serviceName === 'shop_db') this.#databases.add(box)
    else if (task.serviceName === 'shop_job') {
      if (!this.#databases.has(box))
        fail('order', `${box} migrates before its database has started`)
    } else {
      if (version > schema) fail('order', `${box} starts version ${version} on schema ${schema}`)
      this.disturb(box)
      this.#started.add(version)
      if (version > this.#proved) this.#tried.add(version)
    }
  }

  disturb(box: string): void {
    this.#steadySinceMs.set(box, this.#site.cluster.nowMs)
  }

  /** Records whether the newest version has run well by now. */
  collectProof(newest: number): void {
    const { cluster } = this.#site
    const boxes = [...this.#steadySinceMs.keys()].filter((box) => !cluster.worker(box).isCut)
    const isSteady = cluster.nowMs - Math.max(...this.#steadySinceMs.values()) >= provingMs
    if (!isSteady || boxes.length === 0) return
    if (!boxes.every((box) => this.#versionsOn(box, 'shop_web').includes(newest))) return
    this.#proved = newest
    this.#tried.clear()
  }

  /** Checks boxes that have been connected and undisturbed for long. Returns true after a rollback. */
  checkCalm(boxes: readonly string[], newest: number): boolean {
    this.#checkVerdicts()
    if (boxes.length === 0) return false
    const isRollback = this.#failed.has(newest)
    const sound = [...this.#tried].filter((version) => !this.#failed.has(version))
    let allowed = isRollback ? [this.#proved, ...sound] : [newest]
    for (const box of boxes) {
      const versions = this.#versionsOn(box, 'shop_web')
      if (versions.length !== 1 || !allowed.some((version) => versions.includes(version))) {
        const found = `${box} runs ${versions.length === 0 ? 'nothing' : `version ${versions.join(' and ')}`}`
        if (!isRollback) fail('liveness', `${found} instead of version ${newest}`)
        fail(
          'rollback',
          `${found} after version ${newest} failed, but version ${allowed.join(' or ')} last ran well`,
        )
      }
      if (this.#versionsOn(box, 'shop_db').length !== 1)
        fail('liveness', `${box} does not run exactly one database`)
      allowed = versions
    }
    this.#proved = Math.max(...allowed)
    this.#tried.clear()
    return isRollback
  }

  #versionsOn(box: string, service: string): number[] {
    return [...this.#site.cluster.worker(box).containers.values()]
      .filter(({ task, state }) => task.serviceName === service && state === 'running')
      .map(({ task }) => versionOf(task.spec.container.image))
  }

  #checkVerdicts(): void {
    const { history, cluster } = this.#site
    for (const revision of history.revisions.filter(({ verdict }) => verdict === 'good')) {
      const web = contentOf(cluster.view, revision).services.find(
        ({ spec }) => spec.name === 'shop_web',
      )
      const version = versionOf(web?.spec.task.container.image ?? '')
      if (!this.#started.has(version)) fail('verdict', `version ${version} is good, but never ran`)
      if (this.#failed.has(version)) fail('verdict', `version ${version} is good, but has crashed`)
    }
  }
}

// Checks the pilots and fallbacks of a simulated fleet (fleet-pilots.ts). The evidence is what the operator
// has asked for, and what the containers of each box have really done.
//
//   hold       A box outside the pilot starts no program that the fleet has not been given.
//   quiet      Neither a pilot nor its rollback starts anything on an undisturbed box outside the pilot.
//   order      A box starts a version after its migration, and never runs two databases.
//   fallback   A box returns to an older version only if the new one fails there, and not behind a migration.
//   liveness   After a calm period, each box runs its version, or an older one if its own has failed there.
//   verdict    After a calm period, the rollout has succeeded, whatever has failed on a single box.

import { phaseOf } from '../../core/object/rollout-phase.ts'
import type { Container } from '../core/machine/support/small-cluster.ts'
import type { Shops } from '../core/stack/support/shops.ts'
import { fail } from './checkers.ts'

/** The version of each service. The application is new in every release. */
export type Release = Readonly<Record<'db' | 'job' | 'web', number>>

interface BoxRecord {
  /** The migrations that the box has completed, in order. */
  readonly schemas: number[]
  /** The version of the application that the box has started last. */
  web: number
  /** Present if the box ran the application in the last calm period. */
  served?: { readonly web: number; readonly schemaCount: number } | undefined
}

export class PilotChecker {
  fleet: Release = { db: 0, job: 0, web: 0 }
  pilot: Release | undefined
  isStartFirst = false
  /** The boxes that have the pilot's label. */
  readonly members = new Set(['a'])
  /** The boxes on which nothing has a reason to start. */
  readonly quiet = new Set<string>()
  readonly #shops: Shops
  readonly #schemaOf = new Map<number, number>()
  /** The programs that the whole fleet has been given, such as "web 2". */
  readonly #released = new Set<string>()
  readonly #boxes = new Map<string, BoxRecord>()

  constructor(shops: Shops) {
    this.#shops = shops
  }

  notePilot(release: Release): void {
    this.pilot = release
    this.#schemaOf.set(release.web, release.job)
  }

  noteRelease(release: Release): void {
    this.fleet = release
    this.pilot = undefined
    this.#schemaOf.set(release.web, release.job)
    for (const entry of Object.entries(release)) this.#released.add(entry.join(' '))
    this.quiet.clear()
  }

  /** Records that a container has started, or that its program has exited. */
  observe(box: string, { task, state, exitCode }: Container): void {
    const key = task.serviceName.replace('shop_', '')
    const version = Number(task.spec.container.image.split('_')[1])
    const record = this.#recordOf(box)
    if (state === 'ended') {
      if (exitCode === 0 && record.schemas.at(-1) !== version) record.schemas.push(version)
      return
    }
    const start = `${box} starts ${key} ${version}`
    if (!this.members.has(box)) {
      if (!this.#released.has(`${key} ${version}`)) fail('hold', start)
      if (this.quiet.has(box)) fail('quiet', start)
    }
    if (this.#versionsOn(box, 'db').length > 1) fail('order', `${box} runs two databases`)
    if (key !== 'web') return
    const [needed = 0, schema] = [this.#schemaOf.get(version), Math.max(0, ...record.schemas)]
    if (needed > schema) fail('order', `${start} on schema ${schema}`)
    const wanted = this.#releaseOn(box)
    if (version < wanted.web && record.served?.web === wanted.web && record.web === wanted.web)
      fail('fallback', `${start}, although version ${wanted.web} has worked there`)
    // With start-first, the old task serves until the new one works, and may be restarted until then.
    const hasReplaced = !this.isStartFirst
    if (hasReplaced && record.web === wanted.web && needed < wanted.job && !this.isPilotBroken)
      fail('fallback', `${start} behind migration ${wanted.job}`)
    record.web = version
  }

  /** Reports whether the pilot fails on the box that never fails by itself. */
  get isPilotBroken(): boolean {
    return this.pilot !== undefined && this.#failing('a', this.pilot).length > 0
  }

  /** Checks boxes that have been connected and undisturbed for long. */
  checkCalm(boxes: readonly string[]): void {
    const { rollout } = this.#shops.history
    const { type } = phaseOf(rollout)
    if (type !== 'good') fail('verdict', `the rollout is ${type}: ${rollout.failure}`)
    if (this.isPilotBroken) fail('verdict', 'a pilot that works nowhere has passed')
    for (const box of this.#shops.boxes) {
      if (boxes.includes(box)) this.#checkBox(box)
      else this.#recordOf(box).served = undefined
    }
  }

  #checkBox(box: string): void {
    const [wanted, record] = [this.#releaseOn(box), this.#recordOf(box)]
    const [db, web] = [this.#versionsOn(box, 'db'), this.#versionsOn(box, 'web')]
    const found = `${box} runs db [${db}] and web [${web}] for ${JSON.stringify(wanted)}`
    const working = web.find((version) => !this.#shops.faults.has(`${box} web ${version}`))
    if (this.#failing(box, wanted).length === 0) {
      if (`${db} ${web}` !== `${wanted.db} ${wanted.web}`) fail('liveness', found)
      this.quiet.add(box)
    } else if (record.served?.schemaCount === record.schemas.length) {
      const isBehind = this.#schemaOf.get(record.served.web) !== record.schemas.at(-1)
      if (!isBehind && (db.length === 0 || working === undefined)) fail('liveness', found)
    }
    record.served = working ? { web: working, schemaCount: record.schemas.length } : undefined
  }

  #releaseOn(box: string): Release {
    return (this.members.has(box) && this.pilot) || this.fleet
  }

  #failing(box: string, release: Release): readonly string[] {
    return Object.entries(release)
      .map((entry) => `${box} ${entry.join(' ')}`)
      .filter((start) => this.#shops.faults.has(start))
  }

  #recordOf(box: string): BoxRecord {
    const record = this.#boxes.get(box) ?? { schemas: [], web: 0 }
    this.#boxes.set(box, record)
    return record
  }

  #versionsOn(box: string, key: string): readonly number[] {
    return this.#shops
      .tasksOn(box)
      .filter(({ serviceName }) => serviceName === `shop_${key}`)
      .map(({ spec }) => Number(spec.container.image.split('_')[1]))
  }
}

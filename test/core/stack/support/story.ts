// Runs random deployments, manual changes, rollbacks and faults on one stack. The oracle knows only
// what it has seen in the services, the containers and the warnings. It never reads the content of a
// revision, and uses none of the code that compares specs or finds writers and protections.

import { isDeepStrictEqual } from 'node:util'
import { present } from '../../../../core/base/assert.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { below, numberedRandom, type Random } from '../../../../core/base/random.ts'
import { type Entry, pinned, type Services, type Site } from './site.ts'

/** What a rollback must restore for each service. */
type Snapshot = Record<string, { image: string; readonly rest: string }>

interface Model {
  image: string
  hasSecret: boolean
  isSelfReturning: boolean
  /** The service's data, host names and ports. The files never give one of them to two services. */
  claims: readonly string[]
  protections: readonly string[]
}

const keys = ['a', 'b', 'c', 'd', 'e']
const claims = ['shop_one', 'shop_two', '/nfs/data', 'one.lan', 'two.lan', '8001', '8002']
const guards = { 'skep.host.allow': '10.0.0.0/8', 'skep.host.auth': 'secret:shop_users' }
const backups = { 'skep.backup.schedule': '@yearly' }
const protections = Object.entries({ ...guards, ...backups })
const isBad = (image: string): boolean => /^(crash|broken|sick)/.test(image)

export class Story {
  /** What has happened, for the message of a failed test. */
  readonly log: string[] = []
  /** Each violation begins with its kind and a colon. The story ends after the first one. */
  readonly violations: string[] = []
  readonly #site: Site
  readonly #random: Random
  readonly #files = new Map<string, Model>()
  readonly #options = { secret: 1, isInternal: false }
  readonly #snapshots = new Map<number, Snapshot>()
  /** The protections of each claim at the last check. */
  #lastSeen = new Map<string, readonly string[]>()
  /** Also has the claims that a service's own rollback has dropped until the stack returns. */
  #protected = new Map<string, readonly string[]>()
  #updates: { readonly key: string; readonly from: string; readonly to: string }[] = []
  /** The services that the latest deployment has listed, and that each good deployment has listed. */
  #listed: readonly string[] = []
  readonly #proven = new Map<number, readonly string[]>()
  #rolloutIndex = 0
  #imageCount = 0
  /** A node without a connection cannot be told to stop writing to a network file system. */
  #isolatedUntilMs = 0

  constructor(site: Site, seed: number) {
    this.#site = site
    this.#random = numberedRandom(seed)
  }

  play(stepCount: number): this {
    for (const key of keys.slice(0, 3)) this.#add(key)
    for (const claim of claims) this.#move(claim)
    this.#deploy({ isGuarded: false, isPruning: true })
    this.#wait(15)
    for (let step = 0; step < stepCount && this.violations.length === 0; step++) {
      this.#step()
      this.#wait(this.#pick([0, 1, 3, 15, 30]))
    }
    if (this.violations.length === 0) this.#finish()
    return this
  }

  #pick<T>(items: readonly T[]): T {
    return present(items[below(this.#random, items.length)], 'an item')
  }

  #image(names = ['good:1', 'good:1', 'busy:2000']): string {
    return pinned(this.#pick(names), ++this.#imageCount)
  }

  #add(key: string): void {
    const [hasSecret, isSelfReturning] = [this.#pick([true, false]), this.#pick([true, false])]
    this.#files.set(key, {
      image: this.#image(),
      hasSecret,
      isSelfReturning,
      claims: [],
      protections: [],
    })
  }

  /** Gives the claim to another service, or to none. */
  #move(claim: string): void {
    const heir = this.#pick([...this.#files.keys(), ''])
    for (const [key, model] of this.#files)
      model.claims = [
        ...model.claims.filter((each) => each !== claim),
        ...(key === heir ? [claim] : []),
      ]
  }

  #edit(): void {
    const files = this.#files
    const [key, model] = this.#pick([...files])
    const other = this.#pick(keys)
    const names = [...protections.map(([label]) => label), 'bound']
    this.#pick<() => unknown>([
      () => Object.assign(model, { image: this.#image() }),
      () => Object.assign(model, { protections: names.filter(() => this.#pick([true, false])) }),
      () => !files.has(other) && files.set(other, model).delete(key),
      () => !files.has(other) && this.#add(other),
      () => files.size > 2 && files.delete(key),
      () => this.#move(this.#pick(claims)),
      () => this.#move(this.#pick(claims)),
      () =>
        Object.assign(
          this.#options,
          this.#pick([
            { secret: below(this.#random, 99) },
            { isInternal: !this.#options.isInternal },
          ]),
        ),
    ])()
  }

  #step(): void {
    const site = this.#site
    const key = this.#pick(Object.keys(site.images()))
    const [label, value] = this.#pick(protections)
    const image = this.#image(['good:1', 'good:1', 'crash:500'])
    const { number } = this.#pick(site.history.revisions)
    const deploy = (): void => {
      for (let count = below(this.#random, 5); count > 0; count--) this.#edit()
      const flags = {
        isGuarded: this.#pick([true, true, false]),
        isPruning: this.#pick([true, true, true, false]),
      }
      const bad = { image: this.#image(['crash:500', 'crash:3000', 'broken:1', 'sick:1']) }
      this.#deploy(flags, this.#pick([{}, {}, {}, bad, bad, { ports: [9000, 9000] }]))
    }
    this.#pick<() => unknown>([
      ...Array.from({ length: 7 }, () => deploy),
      () => this.#act('rollback', () => site.rollBack()),
      () => this.#act(`rollback to ${number}`, () => site.rollBack(number)),
      () =>
        this.#act(`set ${label} of ${key}`, () =>
          site.change(key, { labels: { [label]: this.#pick([value, value, '']) } }),
        ),
      () => this.#act(`set ${image} of ${key}`, () => site.change(key, { image })),
      () => this.#updateImage(key, image),
      () => this.#injectFault(),
    ])()
  }

  #updateImage(key: string, to: string): void {
    const from = this.#site.service(key).spec.task.container.image
    this.#act(`update ${key} to ${to}`, () => {
      this.#site.updateImage(key, to)
      this.#updates.push({ key, from, to })
      return []
    })
    this.#wait(this.#pick([0, 70]))
  }

  #injectFault(): void {
    const { cluster } = this.#site
    const fault = this.#pick(['leader', 'leader', 'reboot', 'link'])
    this.log.push(`fault: ${fault}`)
    if (fault === 'leader') cluster.changeLeader()
    else if (fault === 'reboot') cluster.restart('w1', { isReboot: true })
    else if (cluster.worker('w1').isCut) cluster.repair('w1')
    else cluster.cut('w1')
    this.#check()
  }

  /** Deploys the files. One service also gets the settings of `flaw`. */
  #deploy(flags: { isGuarded: boolean; isPruning: boolean }, flaw: Entry = {}): void {
    const site = this.#site
    const flawed = this.#pick([...this.#files.keys()])
    const services: Services = Object.fromEntries(
      [...this.#files].map(([key, model]) => [
        key,
        { ...entryOf(model), ...(key === flawed && flaw) },
      ]),
    )
    const [options, before] = [{ ...this.#options, ...flags }, this.#snapshot()]
    site.upload(options.secret)
    this.#act(`deploy ${JSON.stringify([options, services])}`, () => {
      const warnings = site.deploy(services, options)
      const { current, revisions } = site.history
      this.#listed = Object.keys(services).map((key) => `shop_${key}`)
      this.#snapshots.set(current, this.#snapshot())
      for (const { number } of revisions)
        if (!this.#snapshots.has(number)) this.#snapshots.set(number, before)
      return warnings
    })
  }

  #act(name: string, action: () => readonly string[]): void {
    const { cluster } = this.#site
    const [{ entryCount }, before] = [cluster, this.#snapshot()]
    this.log.push(name)
    try {
      this.#check(action())
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      this.log.push(`refused: ${error.message}`)
      this.#expect(cluster.entryCount === entryCount, 'refusal: the cluster has changed')
      const isFounded =
        !/^(deploy|rollback)/.test(name) ||
        name.includes('[9000,9000]') ||
        // A service's own rollback was under way. The API repeats such a request.
        (error.code === 'out-of-sequence' && !isDeepStrictEqual(before, this.#snapshot())) ||
        /--prune|no earlier revision/.test(error.message)
      this.#expect(isFounded, `obstacle: ${error.message}`)
    }
  }

  #wait(seconds: number): void {
    this.log.push(`wait ${seconds}`)
    for (let count = 0; count < seconds * 4 && this.violations.length === 0; count++) {
      const { entryCount } = this.#site.cluster
      if (this.#site.run(0.25).cluster.entryCount !== entryCount) this.#check()
      this.#checkWriters()
    }
  }

  /** Whatever has happened, good files must come to run, and must run again after a bad version. */
  #finish(): void {
    const site = this.#site
    if (site.cluster.worker('w1').isCut) site.cluster.repair('w1')
    this.#wait(15)
    const images = Object.fromEntries([...this.#files].map(([key, { image }]) => [key, image]))
    for (const flaw of [{}, { image: this.#image(['crash:500']) }]) {
      this.#deploy({ isGuarded: true, isPruning: true }, flaw)
      this.#wait(75)
      this.#expect(
        isDeepStrictEqual(site.images(), images),
        `end: ${JSON.stringify(site.images())}`,
      )
    }
  }

  #expect(isTrue: boolean, violation: string): void {
    if (!isTrue && this.violations.length === 0) this.violations.push(violation)
  }

  /** `warnings` are those of a user's command. An automatic change must end no protection at all. */
  #check(warnings?: readonly string[]): void {
    this.#noteImageUpdates()
    this.#checkRollout()
    this.#checkProtections(warnings)
    const { view } = this.#site.cluster
    const { length } = this.#site.history.revisions
    // Each revision has up to three parts, and there is one record for the history.
    this.#expect(
      length <= 9 && view.all('stack').length <= 3 * length + 1,
      'history: too many records',
    )
  }

  #checkWriters(): void {
    const { cluster } = this.#site
    if (cluster.worker('w1').isCut) this.#isolatedUntilMs = cluster.nowMs + 3_000
    for (const data of this.#site.sharedData())
      this.#expect(data === '/nfs/data' && cluster.nowMs < this.#isolatedUntilMs, `writer: ${data}`)
  }

  #noteImageUpdates(): void {
    this.#updates = this.#updates.filter(({ key, from, to }) => {
      const service = this.#site.cluster.view.named('service', `shop_${key}`)
      if (service?.spec.task.container.image !== to) return false
      if (service.updateStatus?.state !== 'completed') return true
      // A service that no longer exists may be this service under its earlier name.
      const isMeant = (name: string): boolean =>
        name === service.spec.name || this.#site.cluster.view.named('service', name) === undefined
      for (const [name, each] of [...this.#snapshots.values()].flatMap(Object.entries))
        if (each.image === from && isMeant(name)) each.image = to
      return false
    })
  }

  #checkRollout(): void {
    const { current, good, rollout } = this.#site.history
    if (rollout.intent === 'deploy' && good === current) this.#proven.set(current, this.#listed)
    this.#expect(rollout.returnProblem === undefined, `obstacle: ${rollout.returnProblem}`)
    if (rollout.sinceIndex === this.#rolloutIndex) return
    this.#rolloutIndex = rollout.sinceIndex
    this.log.push(`applied: ${rollout.intent} ${current}`)
    const [found, wanted] = [this.#snapshot(), this.#snapshots.get(current)]
    this.#expect(isDeepStrictEqual(found, wanted), `restore: ${JSON.stringify({ found, wanted })}`)
    // A deployment neither changes nor judges a service that its files do not list. The record of
    // later manual changes inherits such a service from the good deployment.
    const isJudged = (name: string, image: string): boolean =>
      this.#proven.get(current)?.includes(name) ??
      [...this.#proven].every(
        ([number, listed]) =>
          listed.includes(name) || this.#snapshots.get(number)?.[name]?.image !== image,
      )
    const isBroken = Object.entries(found).some(
      ([name, { image }]) => isBad(image) && isJudged(name, image),
    )
    this.#expect(
      rollout.intent !== 'return' || !isBroken,
      `verdict: revision ${current} never worked`,
    )
  }

  #checkProtections(warnings: readonly string[] | undefined): void {
    const now = new Map<string, readonly string[]>()
    for (const {
      spec: { labels, task },
      endpoint,
    } of this.#site.cluster.view.all('service')) {
      const among = (all: object): string[] => Object.keys(all).filter((label) => labels[label])
      for (const host of labels['skep.host']?.split(',') ?? []) now.set(host, among(guards))
      for (const { type, source = '' } of task.container.mounts ?? [])
        if (type === 'volume') now.set(source, among(backups))
      for (const { publishedPort, hostAddress } of endpoint.ports)
        now.set(`${publishedPort}`, hostAddress ? ['specific addresses'] : [])
    }
    const before = warnings === undefined ? this.#protected : this.#lastSeen
    this.#lastSeen = now
    for (const [claim, has] of now) {
      for (const lost of before.get(claim)?.filter((each) => !has.includes(each)) ?? []) {
        const isNamed = warnings?.some((text) => text.includes(lost) && /loses|now open/.test(text))
        this.#expect(isNamed === true, `protection: ${claim} has lost ${lost}`)
      }
    }
    this.#protected = warnings === undefined ? new Map([...this.#protected, ...now]) : now
  }

  #snapshot(): Snapshot {
    const { view } = this.#site.cluster
    return Object.fromEntries(
      view.all('service').map(({ spec: { name, labels, task, update }, endpoint }) => {
        const { image, mounts, secrets } = task.container
        const rest = [
          mounts?.map(({ source }) => source),
          secrets?.map(({ secretId }) => view.get('secret', secretId)?.spec.name),
          task.networks.map(({ target }) => view.get('network', target)?.spec.internal),
          endpoint.ports.map(({ publishedPort }) => publishedPort).sort(),
          labels['skep.host'],
          update?.failureAction,
        ]
        return [name, { image, rest: rest.join(' ') }]
      }),
    )
  }
}

function entryOf({ image, hasSecret, isSelfReturning, claims, protections }: Model): Entry {
  const matching = (pattern: RegExp): string[] => claims.filter((each) => pattern.test(each))
  const [hosts, ports] = [matching(/lan$/), matching(/^\d/)]
  const isBound = protections.includes('bound')
  const possible = { ...(hosts.length > 0 && guards), ...(matching(/^shop/).length > 0 && backups) }
  const labels = [
    ...Object.entries(possible).filter(([label]) => protections.includes(label)),
    ['skep.update', 'tag'],
    ['skep.host', hosts.map((host) => `${host}:80`).join()],
    ['skep.ports', isBound ? ports.map((port) => `127.0.0.1:${port}:80/tcp`).join() : ''],
  ]
  return {
    image,
    hasSecret,
    // One task cannot mount volumes of two nodes.
    task: { placement: { constraints: matching(/^shop/).length > 0 ? ['node.id==w1'] : [] } },
    data: matching(/^shop|^\//),
    ports: isBound ? [] : ports.map(Number),
    labels: Object.fromEntries(labels.filter(([, value]) => value)),
    ...(isSelfReturning && { rest: { update: { parallelism: 1, failureAction: 'rollback' } } }),
  }
}

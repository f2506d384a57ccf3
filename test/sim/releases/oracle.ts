// Checks what a user would say about a story. It knows which versions have a flaw and which nodes can run
// them, and it imports nothing from the product. Each statement belongs to a rule of docs/releases.md.
//
//   Statement   Rule
//   serves      1      A node that has served goes on serving, unless a flawed release was left in place.
//   kept        2      A sound release is not rolled back or called failed.
//   arrives     2, 8   A sound current revision runs on every node that can run it.
//   verdict     3, 5   A flawed release is not called good.
//   available   4      An update alone never takes all replicas of a service away, if it can avoid that.
//   target      5      A rollback does not restore a version that has only ever failed.
//   order       6      A version starts after its migration, and a volume has one writer.
//   contained   3, 7   A flawed version or migration reaches at most two undisturbed boxes, also if it is repeated.
//   room        8      The containers of a node fit into its memory and its ports.
//   schedule    9      Scheduled jobs keep running, and a nightly service keeps its delay.
//   reported    10     `status` names what does not run, `stack nodes` is right, and otherwise all is quiet.
//   window             No task is replaced by a release that began outside its box's window, or while it was paused.
//   restored           After a restore, a box starts no other version until a deployment admits it.
//   settles            Without faults, nothing starts any more, and the rollout ends.

import type { Claims, Evidence, Run, Version } from './evidence.ts'
import { nightlyDelayS, pilotNode, quarterMs, type Step } from './plan.ts'

const isFlawed = ({ flaw }: Version): boolean => flaw !== undefined
const isServer = ({ part }: Version): boolean => part.kind === 'server'
const named = (versions: readonly Version[]): string => versions.map(({ image }) => image).join()

export class Oracle {
  /** Each violation begins with its statement and a colon. */
  readonly violations = new Set<string>()
  readonly #world: Evidence
  /** Each entry names a node, or the site, and a part. */
  readonly #served = new Set<string>()
  /** The nodes that a step has ever disturbed, or that have joined late. */
  readonly #disturbed = new Set<string>()
  /** The steps since the last calm. */
  #round: Step[] = []
  #seenCount = 0
  #lastStepMs = 0
  /** The versions of the operator's last deployment, unless a rollback has followed. */
  #asked: readonly Version[]
  #isGuarded = false
  /** True if all nodes ran a sound revision at the last calm. */
  #wasSound = false
  /** True from a restore until the next deployment. */
  #isRestored = false
  #hasRestored = false
  /** After a restore, only the versions that the operator has deployed since are targets of a return. */
  #redeployed: Set<Version> | undefined
  /** False from a restore until a sound revision has arrived. */
  #hasTarget = true
  /** False until that revision has a successor, because a rollback by hand leaves the current revision. */
  #hasEarlierTarget = true
  /** What ran at the time of the restore, until its box starts another version. */
  #frozenRuns: readonly Run[] = []
  #hasSeenFlaw = false
  readonly #outages = new Map<string, { readonly fromMs: number; readonly toMs: number }>()
  #isUrgent = false
  /** The last time at which each box could begin a release, and at which it started another version. */
  readonly #openAtMs = new Map<string, number>()
  readonly #changedAtMs = new Map<string, number>()
  /** The windows that each box has been off for during the story, by the number of their quarter. */
  readonly #missedWindows = new Map<string, Set<number>>()
  #soundSchema = 1
  #soundRunCount = 0
  /** A restored manager does not know which boxes have tried a version. */
  #restoredRunCount = 0
  /** Flawed targets that the rules allow: a pilot's base, and a site's version that had crashed only twice. */
  readonly #tolerated = new Set<Version>()
  /** The runs whose node has lost its connection, so that it could not report their crash. */
  readonly #unheard = new Set<Run>()

  constructor(world: Evidence) {
    this.#world = world
    this.#asked = [...world.files.values()]
  }

  /** Call this before a step. */
  expectStep(step: Step): void {
    if (step.do !== 'past') this.#round.push(step)
    if ('node' in step) this.#disturbed.add(step.node)
    if (step.do === 'blackout') for (const node of this.#world.nodes) this.#disturbed.add(node)
    this.#lastStepMs = Infinity
  }

  /** Call this after a step. */
  noteStep(step: Step, isAccepted: boolean): void {
    this.#lastStepMs = this.#world.nowMs + ('forS' in step ? step.forS * 1_000 : 0)
    if (!isAccepted) return
    const outage = { fromMs: this.#world.nowMs, toMs: this.#lastStepMs }
    if ('forS' in step)
      for (const node of 'node' in step ? [step.node] : this.#world.nodes)
        this.#outages.set(node, outage)
    this.#hasSeenFlaw ||= 'flaw' in step
    if (/release|repeat|revert|rollback/.test(step.do)) this.#noteReplaced(step)
    if (/release|repeat|revert|rollback|restore/.test(step.do))
      this.#isRestored = step.do === 'restore'
    if (/release|repeat|revert|rollback|promote/.test(step.do)) this.#isUrgent = 'isUrgent' in step
    if (step.do === 'restore') this.#frozenRuns = [...this.#world.live]
    if (step.do === 'restore')
      [this.#hasRestored, this.#hasTarget, this.#redeployed, this.#asked] = [
        true,
        false,
        new Set(),
        [],
      ]
    if (/release|revert|restore/.test(step.do)) this.#hasEarlierTarget = this.#hasTarget
    if (step.do === 'restore') this.#restoredRunCount = this.#world.runs.length
    if (step.do === 'release') this.#isGuarded = step.isGuarded === true
    if (step.do === 'promote') this.#isGuarded = true
    if (/release|repeat|revert/.test(step.do)) this.#asked = [...this.#world.files.values()]
    for (const version of this.#asked) this.#redeployed?.add(version)
    if (step.do === 'rollback') [this.#asked, this.#isGuarded] = [[], false]
  }

  /** Checks the statements that hold at every moment. */
  watch(): void {
    const { runs, nodes, nowMs, plan } = this.#world
    for (const node of nodes) {
      // A replacement has the labels of the old box.
      const quarter = plan.windows?.[node.replace(/2$/, '')]
      const isClosed = quarter !== undefined && Math.floor(nowMs / quarterMs) % 2 !== quarter
      if (!this.#world.isPaused(node) && (!isClosed || this.#isUrgent))
        this.#openAtMs.set(node, nowMs)
      if (quarter !== undefined && !isClosed && !this.#world.isOn(node)) {
        const missed = this.#missedWindows.get(node) ?? new Set()
        this.#missedWindows.set(node, missed.add(Math.floor(nowMs / quarterMs)))
      }
    }
    for (const run of this.#world.live) if (!this.#world.isOn(run.node)) this.#unheard.add(run)
    for (const run of runs.slice(this.#seenCount)) {
      this.#checkStart(run)
      if (plan.isFleet) this.#checkAdmission(run)
    }
    this.#seenCount = runs.length
    this.#checkAvailability()
  }

  /** Reports whether the story may still change by itself. */
  isBusy(claims: Claims): boolean {
    if (this.#isRestored) return this.#isRestless()
    const isLacking = [...this.#missing(claims), ...this.#overdue(claims)].length > 0
    // A late flaw shows only after three crashes.
    const isHidden =
      claims.revisions.get(claims.current)?.state === 'good' &&
      this.#versionsOn(claims).some(({ flaw }) => flaw === 'late')
    const isWarmingUp = this.#world.live.some(
      (run) =>
        !isFlawed(run.version) &&
        !this.#world.serving(run.version.part.key, run.node).includes(run),
    )
    // A node that need not run the version may still be getting it.
    const isDownloading = claims.status.includes('(downloading ')
    return (
      claims.isWatching ||
      this.#isRestless() ||
      isLacking ||
      isHidden ||
      isWarmingUp ||
      isDownloading
    )
  }

  /** Checks the statements that hold once the cluster has had time to settle. */
  judge(claims: Claims): void {
    if (this.#isRestored) return this.#checkFrozen(claims)
    const current = this.#versionsOn(claims)
    const missing = this.#missing(claims)
    const isSound = ![...current, ...this.#versionsOn(claims, '')].some(isFlawed)
    this.#checkVerdicts(claims, current)
    this.#expect(missing.length === 0, `arrives: ${missing[0]}`)
    this.#expect(!isSound || !claims.isWatching, 'settles: the rollout is open')
    this.#expect(!isSound || !this.#isRestless(), 'settles: tasks keep starting')
    this.#checkContainment()
    this.#checkServing(claims, isSound)
    this.#wasSound = isSound && missing.length === 0
    this.#hasTarget ||= this.#wasSound && claims.revisions.get(claims.current)?.state === 'good'
    for (const text of this.#wasSound ? this.#overdue(claims) : []) this.violations.add(text)
    this.#checkReports(claims, missing)
    if (this.#wasSound && claims.base === undefined)
      [this.#soundSchema, this.#soundRunCount] = [schemaOf(current), this.#world.runs.length]
    this.#round = []
  }

  #checkFrozen({ status }: Claims): void {
    const world = this.#world
    this.#expect(/restored/.test(status), 'reported: status hides the restore')
    const drained = new Set(
      world.plan.steps.flatMap((step) => (step.do === 'drain' ? step.node : [])),
    )
    for (const node of world.nodes.filter((each) => world.isOn(each) && !drained.has(each))) {
      const lasts = world.plan.parts.flatMap(
        (part) =>
          world.runs.findLast((each) => each.node === node && each.version.part === part) ?? [],
      )
      // A flawed version that the restore has left in place can take its clients down too.
      if (!this.#wasSound || lasts.some((run) => isFlawed(run.version) || this.#isFaulty(run)))
        continue
      for (const { key } of lasts.map(({ version }) => version.part))
        this.#expect(
          !this.#served.has(`${node} ${key}`) || world.serving(key, node).length > 0,
          `restored: ${node} has lost ${key}`,
        )
    }
    this.#wasSound = false
    this.#round = []
  }

  #expect(isTrue: boolean, violation: string): void {
    if (!isTrue) this.violations.add(violation)
  }

  #noteReplaced(step: Step): void {
    const { plan, runs, nowMs } = this.#world
    if (step.do === 'release' && step.isPilot)
      for (const each of this.#asked) this.#tolerated.add(each)
    // After a restore, a user who rolls back by hand may get a revision that no box has tried.
    for (const version of step.do === 'rollback' && !this.#hasEarlierTarget
      ? (this.#redeployed ?? [])
      : [])
      if (!runs.some((run) => run.version === version)) this.#tolerated.add(version)
    for (const version of plan.isFleet ? [] : this.#asked.filter(({ flaw }) => flaw === 'late')) {
      // The last crash may have happened during an election, so that its report has yet to arrive.
      const own = runs.filter(
        (run) => run.version === version && run.atMs < nowMs - 5_000 && !run.container.cause,
      )
      const heard = own.filter((run) => !this.#unheard.has(run))
      const slots = Map.groupBy(heard, ({ slot, node }) => slot || node)
      if ([...slots.values()].every(({ length }) => length <= 3)) this.#tolerated.add(version)
    }
  }

  #checkStart(run: Run): void {
    const { plan, runs, live } = this.#world
    const { node, version } = run
    const migrations = runs
      .filter((each) => each.version.part.kind === 'migration' && !isFlawed(each.version))
      .filter((each) => !plan.isFleet || each.node === node)
    const schema = Math.max(0, ...migrations.map((each) => each.version.number))
    this.#expect(
      schema >= version.schema,
      `order: ${node} starts ${version.image} on schema ${schema}`,
    )
    const here = live.filter((each) => each.node === node && each.container.state === 'running')
    const twins = here.filter((each) => each.version.part === version.part)
    this.#expect(!version.part.hasVolume || twins.length < 2, `order: ${node} has two writers`)
    this.#expect(!version.part.hasHostPort || twins.length < 2, `room: ${node} binds a port twice`)
    const usedGiB = here.reduce((sum, each) => sum + each.version.memoryGiB, 0)
    this.#expect(usedGiB <= this.#world.memoryGiBOf(node), `room: ${node} runs ${usedGiB} GiB`)
    // After a restore, a box restarts the whole stack at its turn.
    if (version.part.kind !== 'nightly' || this.#isFaulty(run) || this.#hasRestored) return
    const last = runs.findLast(
      (each) =>
        each.atMs < run.atMs &&
        each.version.part === version.part &&
        (!plan.isFleet || each.node === node),
    )
    // A deployment, a reboot or the loss of a node starts the service regardless of its delay.
    if (
      last?.version !== version ||
      last.atMs < Math.max(this.#lastStepMs, this.#world.returnSinceMs) + 60_000
    )
      return
    const pauseS = (run.atMs - last.atMs) / 1_000
    this.#expect(pauseS >= nightlyDelayS, `schedule: ${version.image} runs again after ${pauseS} s`)
  }

  #checkAdmission(run: Run): void {
    const { runs, nowMs, returnSinceMs, plan } = this.#world
    const { node, version } = run
    const earlier = runs.slice(0, runs.indexOf(run)).filter((each) => each.node === node)
    const lastOf = (part: Version['part']) =>
      earlier.findLast((each) => each.version.part === part)?.version
    const last = lastOf(version.part)
    if (last === undefined || last === version) return
    // After a power cut, a box restarts both tasks of a start-first update.
    if (this.#frozenRuns.some((each) => each.node === node && each.version === version)) return
    this.#frozenRuns = this.#frozenRuns.filter(
      (each) => each.node !== node || each.version.part !== version.part,
    )
    const text = `${node} changes from ${last.image} to ${version.image}`
    const sinceMs = this.#changedAtMs.get(node) ?? -Infinity
    // A box may finish the release that it has begun, and a scheduled job starts at its own time.
    const isBegun =
      nowMs < sinceMs + (plan.isTight ? 700_000 : 200_000) || version.part.kind === 'cron'
    if (version.part.kind !== 'cron') this.#changedAtMs.set(node, nowMs)
    this.#expect(!this.#isRestored || isBegun || version.number > last.number, `restored: ${text}`)
    const hasFlaw = (each: Version | undefined): boolean => each !== undefined && isFlawed(each)
    const isRepair =
      plan.odd[node] === 'faulty' ||
      // A replacement has no working version until all its parts have started, and those start in any order.
      plan.parts.some((part) =>
        earlier.every((each) => each.version.part !== part || nowMs < each.atMs + 10_000),
      ) ||
      // A box that was drained after a restore runs nothing.
      (this.#hasRestored && plan.steps.some((step) => step.do === 'drain' && step.node === node)) ||
      // A box has stopped its own tasks after a restore, and their successors wait for a job that hangs.
      (this.#hasRestored && last.flaw === 'hang') ||
      plan.parts.some((part) => part.kind === 'server' && hasFlaw(lastOf(part))) ||
      (version.number < last.number && (returnSinceMs > 0 || this.#hasSeenFlaw)) ||
      // After the deployment of older files, a rollback leads to a higher number.
      (returnSinceMs > 0 && earlier.some((each) => each.version === version))
    const isOpen = nowMs < (this.#openAtMs.get(node) ?? -Infinity) + 60_000
    // A box that has lost its power or its link, or was paused, after its admission finishes when it returns.
    const { fromMs = 0, toMs = 0 } = this.#outages.get(node) ?? {}
    const isInterrupted =
      nowMs < toMs + 200_000 && fromMs < Math.max(sinceMs, this.#openAtMs.get(node) ?? 0) + 200_000
    this.#expect(isOpen || isBegun || isRepair || isInterrupted, `window: ${text}`)
  }

  #checkAvailability(): void {
    const { plan } = this.#world
    const [step, ...others] = this.#round
    if (plan.isFleet || !this.#wasSound || step?.do !== 'release' || others.length > 0) return
    // By Swarm's rules, an update goes on as soon as a task is up, so a later crash can reach all replicas.
    if (step.flaw === 'late' || step.flaw === 'brief') return
    for (const part of plan.parts.filter(
      ({ kind, isFragile }) => kind === 'server' && !isFragile,
    )) {
      const { key, hasVolume, hasHostPort, isStartFirst, healthyAfterS } = part
      const canOverlap = isStartFirst && !hasHostPort && !hasVolume && !plan.isTight
      const isNoticed = step.flaw !== 'crash' || step.keys[0] !== key || healthyAfterS !== undefined
      if (canOverlap || (this.#served.has(`several ${key}`) && part.replicas !== 1 && isNoticed))
        this.#expect(this.#world.serving(key).length > 0, `available: ${key} has no task`)
    }
  }

  /** Returns the versions that a node is meant to run, by default those of the current revision. */
  #versionsOn({ revisions, current, base }: Claims, node = pilotNode): readonly Version[] {
    return revisions.get(node === pilotNode ? current : (base ?? current))?.versions ?? []
  }

  #canRun(node: string, versions: readonly Version[]): boolean {
    const world = this.#world
    const reservedGiB = versions.reduce((sum, { memoryGiB }) => sum + memoryGiB, 0)
    const demands = versions.flatMap((each) => each.demands)
    if (!world.isOn(node) || reservedGiB > world.memoryGiBOf(node)) return false
    switch (world.plan.odd[node]) {
      case 'arm':
        return !demands.includes('amd64')
      case 'unlabelled':
        return !demands.includes('label')
      case 'hung':
      case 'full':
      case 'faulty':
        return versions.every(({ number }) => number === 1)
      default:
        return true
    }
  }

  #isFaulty({ node }: Run): boolean {
    return this.#world.plan.odd[node] === 'faulty'
  }

  #isRestless(): boolean {
    const { runs, nowMs } = this.#world
    return runs.some(
      (run) =>
        run.atMs > nowMs - 70_000 &&
        isServer(run.version) &&
        !isFlawed(run.version) &&
        !this.#isFaulty(run) &&
        !this.#mayLackDatabase(run),
    )
  }

  /** By rule 1, an old database may have lost its room during a drain. Its new image never arrives on a hung node. */
  #mayLackDatabase({ node, version }: Run): boolean {
    const { odd, steps } = this.#world.plan
    return (
      version.part.isFragile === true &&
      odd[node] === 'hung' &&
      steps.some((step) => 'isShifting' in step) &&
      steps.some((step) => step.do === 'drain' && step.node === node)
    )
  }

  /** Describes what a sound revision wants, and what does not run although it could. */
  #missing(claims: Claims): readonly string[] {
    const world = this.#world
    const differs = (version: Version, count: number, node?: string): readonly string[] => {
      const found = world.serving(version.part.key, node).map((each) => each.version)
      const isRight = found.length === count && found.every((each) => each === version)
      return isRight
        ? []
        : [`${node ?? 'the site'} runs [${named(found)}] instead of ${version.image}`]
    }
    const onNodes = world.nodes.flatMap((node) => {
      const versions = this.#versionsOn(claims, node)
      if (versions.some(isFlawed) || !this.#canRun(node, versions)) return []
      // On an odd node of a site, a replica can take the room that a global service needs.
      const isShared = versions.some(
        (each) => each.memoryGiB > 0 && claims.replicas.has(each.part.key),
      )
      if (isShared && world.plan.odd[node] === 'small') return []
      return versions
        .filter((each) => isServer(each) && !claims.replicas.has(each.part.key))
        .flatMap((each) => differs(each, 1, node))
    })
    const current = this.#versionsOn(claims)
    const replicated = (current.some(isFlawed) ? [] : current.filter(isServer)).flatMap((each) => {
      const count = claims.replicas.get(each.part.key)
      return count === undefined ? [] : differs(each, count)
    })
    return [...onNodes, ...replicated]
  }

  #checkVerdicts(
    { revisions, current: number, intent }: Claims,
    current: readonly Version[],
  ): void {
    const state = revisions.get(number)?.state
    if (this.#asked.length > 0 && !this.#asked.some(isFlawed)) {
      const why = [...revisions.values()].findLast(({ failure }) => failure)?.failure
      const isKept = this.#asked.every((each) => current.includes(each)) && state !== 'failed'
      this.#expect(isKept, `kept: ${why}`)
    }
    const flawed = current.filter(isFlawed)
    const text = `${named(flawed)} (${flawed[0]?.flaw})`
    this.#expect(state !== 'good' || flawed.length === 0, `verdict: ${text} is good`)
    if (intent === 'return')
      this.#expect(
        current.every((each) => this.#redeployed?.has(each) ?? true),
        `restored: return to ${named(current)}`,
      )
    if (intent === 'return' || intent === 'rollback')
      this.#expect(
        flawed.every((each) => this.#tolerated.has(each)),
        `target: ${intent} to ${text}`,
      )
  }

  #checkContainment(): void {
    const { plan, runs } = this.#world
    const forgotten = runs.slice(0, this.#restoredRunCount)
    // By rule 7, a box that has since failed with another version may no longer show that it has tried this one.
    const isDisplaced = ({ version, node, atMs }: Run): boolean => {
      const lastMs = runs.findLast((each) => each.version === version)?.atMs ?? 0
      return runs
        .filter((each) => each.node === node && each.atMs > atMs && each.atMs < lastMs)
        .some(
          ({ version: other }) =>
            other.part === version.part && other !== version && isFlawed(other),
        )
    }
    const hit = runs
      .filter((run) => isFlawed(run.version) && !isDisplaced(run))
      .filter(
        ({ version, node }) =>
          plan.nodes.includes(node) &&
          !this.#disturbed.has(node) &&
          !forgotten.some((each) => each.node === node && each.version === version),
      )
    for (const [{ image }, own] of plan.isFleet ? Map.groupBy(hit, (each) => each.version) : []) {
      // A box has nothing to lose if it runs another flawed version, or if the service keeps crashing there.
      const hadServed = ({ node, version }: Run): boolean => {
        const beganMs = own.find((first) => first.node === node)?.atMs ?? 0
        const earlier = runs.filter(
          (each) =>
            each.node === node &&
            each.version.part === version.part &&
            each.version !== version &&
            each.atMs < beganMs,
        )
        // After an hour of crashes, the attempts are 15 minutes apart.
        const isDown =
          earlier.length > 2 && earlier.slice(-3).every((each) => each.container.exitCode === 1)
        const isCrashing =
          version.part.isFragile && (isDown || (earlier.at(-3)?.atMs ?? 0) > beganMs - 200_000)
        return earlier.at(-1)?.version.flaw === undefined && !isCrashing
      }
      const { size } = new Set(own.filter(hadServed).map(({ node }) => node))
      this.#expect(size <= 2, `contained: ${image} has started on ${size} boxes`)
    }
  }

  #checkServing(claims: Claims, isSound: boolean): void {
    const world = this.#world
    const { isFleet, parts } = world.plan
    const current = this.#versionsOn(claims)
    const isPrompt = current.some(({ flaw }) => flaw !== undefined && (isFleet || flaw !== 'late'))
    // A box does not fall back after a new migration.
    const migrations = world.runs
      .slice(this.#soundRunCount)
      .map(({ version }) => version)
      .filter(({ part }) => part.kind === 'migration')
    const canFallBack =
      isFleet &&
      !this.#hasRestored &&
      [current, ...migrations.map((each) => [each])].every(
        (each) => schemaOf(each) === this.#soundSchema,
      )
    const mustServe = isSound || (this.#isGuarded && this.#hasTarget && isPrompt) || canFallBack
    for (const node of isFleet ? world.nodes.filter((each) => world.isOn(each)) : [undefined]) {
      const place = node ?? 'the site'
      for (const { key } of parts.filter(({ kind }) => kind === 'server')) {
        const serving = world.serving(key, node)
        if (serving.length > 1) this.#served.add(`several ${key}`)
        else this.#served.delete(`several ${key}`)
        if (serving.some(({ version }) => !isFlawed(version))) this.#served.add(`${place} ${key}`)
        else if (this.#served.has(`${place} ${key}`)) {
          // A box that has migrated keeps a failed version until it can run a better one.
          const last = world.runs.findLast(
            (each) => each.node === node && each.version.part.key === key,
          )
          const isStranded = last !== undefined && (isFlawed(last.version) || this.#isFaulty(last))
          // After a restore, a box has no version to which it could fall back.
          const isStuck =
            (this.#hasRestored || (isStranded && world.files.has('migrate'))) &&
            !this.#canRun(place, current)
          // A box falls back only from the release that it is offered, and not from one that this has replaced.
          const isOvertaken =
            isStranded && !current.includes(last.version) && !isSound && !this.#isGuarded
          const isExcused = isStuck || isOvertaken
          this.#expect(!mustServe || isExcused, `serves: ${place} has lost ${key}`)
          const isListed = new RegExp(
            `shop_${key}\\b|shop on ${place} |nodes of shop|(begin|runs|running) on .*\\b${place}\\b`,
          ).test(claims.status)
          // `status` abbreviates a long list of boxes, and `stack nodes` then shows the rest in the same state.
          const own = claims.boxes.find(({ name }) => name === place)
          const isAmongOthers = claims.boxes.some(
            ({ name, message }) =>
              message === own?.message &&
              message !== '' &&
              new RegExp(` on .*\\b${name}\\b.* and \\d+ others`).test(claims.status),
          )
          const isNamed = isListed || isAmongOthers
          this.#expect(
            serving.length > 0 || isNamed,
            `reported: status hides that ${place} has lost ${key}`,
          )
        }
      }
    }
  }

  #overdue(claims: Claims): readonly string[] {
    const { plan, nodes, runs, nowMs } = this.#world
    const overdue: string[] = []
    for (const node of plan.isFleet ? nodes.filter((each) => !plan.odd[each]) : [undefined]) {
      for (const { part } of this.#versionsOn(claims, node)) {
        if (part.kind !== 'cron' && part.kind !== 'nightly') continue
        const sinceMs = nowMs - (part.kind === 'cron' ? 300_000 : (nightlyDelayS + 300) * 1_000)
        const hasRun = runs.some(
          (each) =>
            each.version.part === part && (node ?? each.node) === each.node && each.atMs > sinceMs,
        )
        if (!hasRun) overdue.push(`schedule: ${part.key} has not run on ${node ?? 'the site'}`)
      }
    }
    return overdue
  }

  #checkReports(claims: Claims, missing: readonly string[]): void {
    const world = this.#world
    const { problems, failure, intent, boxes, revisions } = claims
    this.#expect(
      missing.length === 0 || claims.status !== '',
      `reported: status is quiet, although ${missing[0]}`,
    )
    const isAllWell = world.nodes.every((node) =>
      this.#canRun(node, this.#versionsOn(claims, node)),
    )
    if (this.#wasSound && isAllWell) {
      this.#expect(
        failure === '',
        `reported: a ${intent} that has worked is called failed: ${failure}`,
      )
      // A box that waits for its window still has the migration that has failed or hangs there.
      const behind = world.nodes.filter((node) => {
        const job = world.runs.findLast(
          (each) => each.node === node && each.version.part.kind === 'migration',
        )
        return world.plan.windows !== undefined && job !== undefined && isFlawed(job.version)
      })
      // `status` reports a box that has missed two windows.
      const isMissed = (text: string): boolean =>
        (this.#missedWindows.get(/update window of (\S+)\.$/.exec(text)?.[1] ?? '')?.size ?? 0) >= 2
      const [alarm] = problems.filter(
        (text) =>
          !isMissed(text) &&
          !behind.some((node) =>
            new RegExp(`on ${node} (has failed|is waiting for shop_migrate)`).test(text),
          ),
      )
      this.#expect(alarm === undefined, `reported: false alarm: ${alarm}`)
    }
    for (const { name, state, revision, message } of boxes) {
      const absent = (revisions.get(revision)?.versions ?? [])
        .filter(isServer)
        .filter(
          (each) => !world.serving(each.part.key, name).some(({ version }) => version === each),
        )
      const isCalledWell =
        state === 'current' || (state === 'held' && !/parts of several revisions/.test(message))
      this.#expect(
        !isCalledWell || absent.length === 0,
        `reported: ${name} is ${state} without ${named(absent)}`,
      )
    }
  }
}

function schemaOf(versions: readonly Version[]): number {
  return versions.find(({ part }) => part.kind === 'migration')?.number ?? 1
}

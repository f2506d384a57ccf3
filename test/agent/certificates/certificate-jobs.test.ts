// Tests a manager's certificate jobs with the real controller and commands in virtual time, against
// a small fake CA over HTTPS.

import { X509Certificate } from 'node:crypto'
import t, { type Test } from 'tap'
import { type Clock, systemClock } from '../../../agent/base/clock.ts'
import { startHostCertificates } from '../../../agent/manager/host-certificates.ts'
import { present } from '../../../core/base/assert.ts'
import { CodedError } from '../../../core/base/error.ts'
import { asId, type NodeId } from '../../../core/base/id.ts'
import { noLeader } from '../../../core/base/no-leader.ts'
import { dayMs, hourMs, minuteMs } from '../../../core/base/time.ts'
import type { Command } from '../../../core/command/command.ts'
import { certificateStatus } from '../../../core/control/domains/certificate-status.ts'
import { findAuthorityConditions } from '../../../core/status/domains/authority-conditions.ts'
import { accountThumbprint, certificateFor } from '../../../core/store/certificates.ts'
import type { Applied } from '../../../core/store/change.ts'
import { fitsKey } from '../../../net/secure/x509-chain.ts'
import { create, spec } from '../../core/machine/support/one-service.ts'
import { SmallCluster } from '../../core/machine/support/small-cluster.ts'
import { waitFor } from '../../support/wait.ts'
import { trustDirectory } from '../../support/web/acme-client.ts'
import { makeSite } from '../../support/web/site-certificate.ts'
import {
  problem,
  type SmallAuthority,
  startSmallAuthority,
} from '../../support/web/small-authority.ts'

const name = 'shop.example'

/**
 * The manager of a simulated cluster. Waits below one second use real time, and longer waits are
 * advanced with `pass`.
 */
class Manager {
  readonly cluster = new SmallCluster()
  readonly authority: SmallAuthority
  readonly lines: string[] = []
  readonly commands: string[] = []
  isDiskFull = false
  /** Called before each request to the leader. A test throws here to make the request fail. */
  gate: (what: string) => void = () => undefined
  readonly #timers = new Set<{ readonly atMs: number; readonly callback: () => void }>()
  readonly #directory: string
  #watcher: ((applied: readonly Applied[]) => void) | undefined
  #part: { readonly close: () => void } | undefined
  #services = 0

  constructor(t: Test, authority: SmallAuthority) {
    this.authority = authority
    const { directoryUrl, root } = authority
    this.#directory = trustDirectory(t, { directoryUrl, root: root.certificate })
    this.pass(Date.now() - this.cluster.nowMs)
    this.#reportLevel(4)
    this.submit({ type: 'acme.set', settings: { directoryUrl } })
    this.start()
    t.teardown(() => this.stop())
  }

  start(): void {
    const { cluster } = this
    const watch = (watcher: (applied: readonly Applied[]) => void): (() => void) => {
      this.#watcher = watcher
      return () => {
        this.#watcher = undefined
      }
    }
    this.#part = startHostCertificates({
      nodeId: asId<NodeId>('n1'),
      clock: this.#clock(),
      certificatesDirectory: this.#directory,
      host: {
        watch,
        get view() {
          return cluster.view
        },
      },
      leaderClient: {
        read: async () => this.gate('read'),
        submit: async (command) => {
          this.gate(command.type)
          this.commands.push(command.type)
          this.submit(command)
        },
      },
      isDiskFull: () => this.isDiskFull,
      log: (level, event, fields) => this.lines.push(`${level} ${event} ${JSON.stringify(fields)}`),
      bugs: { report: (_subject, error) => t.error(error) },
    })
  }

  stop(): void {
    this.#part?.close()
  }

  submit(command: Command): void {
    this.cluster.submit(command)
    this.#announce()
  }

  /**
   * Creates a service with these host names. No node serves the names, so the challenge check is
   * skipped.
   */
  serve(names: string, more: Record<string, string> = {}): void {
    const labels = { 'skep.host': names, 'skep.host.nodes': 'node.hostname==nobody', ...more }
    create(this.cluster, spec('good', {}, { name: `web${++this.#services}`, labels }))
    this.#announce()
  }

  /** Advances the cluster's clock and the CA's clock. */
  pass(ms: number): void {
    this.cluster.nowMs += ms
    this.cluster.changeLeader()
    this.authority.aheadMs = this.cluster.nowMs - Date.now()
    for (const timer of [...this.#timers]) {
      if (timer.atMs <= this.cluster.nowMs && this.#timers.delete(timer)) timer.callback()
    }
    this.#announce()
  }

  /** Waits in real time until the condition holds. */
  async until(what: string, isSo: () => boolean): Promise<void> {
    const describe = (): string =>
      [
        ...this.commands,
        ...this.lines,
        ...[...this.#timers].map(({ atMs }) => `timer in ${atMs - this.cluster.nowMs} ms`),
      ].join('\n')
    await waitFor({ what, timeoutMs: 60_000, everyMs: 5, describe }, isSo)
  }

  /** Waits until a timer of about `ms` is pending. */
  untilWaits(ms: number): Promise<void> {
    return this.until(`wait of ${ms} ms`, () =>
      [...this.#timers].some(({ atMs }) => Math.abs(atMs - this.cluster.nowMs - ms) <= ms / 10),
    )
  }

  async status(of = name): Promise<ReturnType<typeof certificateStatus>> {
    const now = () => certificateStatus(this.cluster.view, of, this.cluster.nowMs)
    await this.until(`end of the work for ${of}`, () => !now().isPending)
    return now()
  }

  get timerCount(): number {
    return this.#timers.size
  }

  #reportLevel(stateLevel: number): void {
    const id = asId<NodeId>('n1')
    const description = present(this.cluster.view.get('node', id)?.description, 'a description')
    const address = '10.0.0.1'
    this.cluster.stateLevel = stateLevel
    this.submit({ type: 'node.describe', id, address, description: { ...description, stateLevel } })
  }

  #announce(): void {
    this.#watcher?.([{ after: this.cluster.view.cluster() } as Applied])
  }

  #clock(): Clock {
    const after: Clock['after'] = (ms, callback) => {
      if (ms < 1_000) return systemClock.after(ms, callback)
      const timer = { atMs: this.cluster.nowMs + ms, callback }
      this.#timers.add(timer)
      return () => this.#timers.delete(timer)
    }
    const sleep: Clock['sleep'] = (ms, signal) =>
      new Promise((resolve, reject) => {
        signal?.throwIfAborted()
        const cancel = after(ms, resolve)
        signal?.addEventListener('abort', () => {
          cancel()
          reject(signal.reason)
        })
      })
    const nowMs = (): number => this.cluster.nowMs
    return { ...systemClock, nowMs, steadyMs: nowMs, after, sleep }
  }
}

async function open(t: Test): Promise<Manager> {
  const authority = await startSmallAuthority(
    async (_, path) => `${path.split('/').at(-1)}.${accountThumbprint(manager.cluster.view)}`,
  )
  t.teardown(() => authority.close())
  const manager: Manager = new Manager(t, authority)
  return manager
}

t.test(
  'a private name gets a certificate from the internal CA without any ACME request',
  async (t) => {
    const manager = await open(t)
    manager.serve('panel.lan,192.168.1.20')
    const { view } = manager.cluster
    for (const each of ['panel.lan', '192.168.1.20']) {
      const { summary, served } = await manager.status(each)
      t.match(summary, /^from the internal CA, until/)
      const made = new X509Certificate(served?.chain ?? '')
      t.ok(made.verify(new X509Certificate(view.cluster()?.hostRoot?.certificate ?? '').publicKey))
      t.equal(made.validToDate.getTime(), served?.endMs)
      t.ok(fitsKey(certificateFor(view, each) ?? { chain: '', key: '' }))
    }
    t.same(manager.authority.asked, [])
  },
)

t.test('a certificate in a secret is served, or reported as unusable', async (t) => {
  const manager = await open(t)
  const { chain, key } = makeSite({ ...manager.authority, names: [name], nowMs: Date.now() })
  const secrets = { good: `\xe9\n${key}${chain}`, half: chain }
  for (const [secret, text] of Object.entries(secrets)) {
    const data = Buffer.from(text, 'latin1')
    manager.submit({ type: 'secret.create', spec: { name: secret, labels: {}, data } })
  }
  manager.serve(name, { 'skep.host.https': 'secret:good' })
  manager.serve('other.example', { 'skep.host.https': 'secret:half' })
  t.match(await manager.status(), { summary: /^from secret good, until/, served: { chain } })
  t.match((await manager.status('other.example')).trouble, /^secret half has no private key/)
})

t.test('each step is committed before the next request is sent to the CA', async (t) => {
  const manager = await open(t)
  const { authority, cluster } = manager
  const known = new Map<string, boolean>()
  authority.intercept = ({ step }, answer) => {
    const order = cluster.view.get('certificate', name)?.order
    if (step === 'new-account') known.set(step, accountThumbprint(cluster.view) !== undefined)
    if (step === 'challenge' || step === 'finalize') known.set(step, order !== undefined)
    return answer()
  }
  manager.serve(name)
  t.match(await manager.status(), { summary: /^until /, served: { isStandIn: false } })
  t.same(Object.fromEntries(known), { 'new-account': true, challenge: true, finalize: true })
  t.ok(fitsKey(certificateFor(cluster.view, name) ?? { chain: '', key: '' }))
  t.notMatch(manager.lines.join(), /PRIVATE|error /)
})

t.test('twenty concurrent names share one account and get one order each', async (t) => {
  const manager = await open(t)
  const names = Array.from({ length: 20 }, (_, at) => `n${at}.example`)
  manager.serve(names.join())
  for (const each of names) t.match((await manager.status(each)).summary, /^until /)
  t.same(manager.authority.orders.map((order) => order.name).sort(), names.sort())
  t.equal(new Set(manager.authority.orders.map(({ account }) => account)).size, 1)
})

t.test('if the leader is unavailable, the command is retried without a second order', async (t) => {
  const manager = await open(t)
  let refusals = 0
  manager.gate = (what) => {
    if (what === 'certificate.ordered' && ++refusals <= 3) throw noLeader()
  }
  manager.serve(name)
  for (let times = 0; times < 3; times++) {
    await manager.untilWaits(1_000)
    manager.pass(1_000)
  }
  t.match((await manager.status()).summary, /^until /)
  t.equal(manager.authority.count('new-order'), 1)
})

t.test('no job starts without a leader or on a full disk', async (t) => {
  for (const fault of ['no leader', 'full disk']) {
    const manager = await open(t)
    manager.isDiskFull = fault === 'full disk'
    manager.gate = (what) => {
      if (what === 'read' && fault === 'no leader') throw noLeader()
    }
    manager.serve(name)
    await manager.untilWaits(1_000)
    t.same([manager.commands, manager.authority.asked], [[], []], fault)
    manager.isDiskFull = false
    manager.gate = () => undefined
    manager.pass(1_000)
    t.match((await manager.status()).summary, /^until /)
  }
})

t.test(
  'a closed manager leaves no connections or timers, and resumes after a restart',
  async (t) => {
    const manager = await open(t)
    const { authority } = manager
    authority.intercept = ({ step }, answer) => {
      const reply = answer()
      return step === 'finalize' ? new Promise(() => manager.stop()) : reply
    }
    manager.serve(name)
    await manager.until('finalize', () => authority.count('finalize') === 1)
    let connections = 1
    await manager.until('end of all connections and timers', () => {
      authority.server.getConnections((_, count) => {
        connections = count
      })
      return connections === 0 && manager.timerCount === 0
    })
    t.notMatch(manager.commands.join(), 'failed')
    manager.start()
    t.match((await manager.status()).summary, /^until /)
    t.same([authority.count('new-order'), authority.count('finalize')], [1, 1])
  },
)

t.test('an order that is processed slowly is resumed, and is not a failure', async (t) => {
  const manager = await open(t)
  const { authority } = manager
  authority.intercept = ({ step }, answer) =>
    step === 'order'
      ? { ...answer(), headers: { 'retry-after': '25' }, body: processing() }
      : answer()
  const processing = (): object => ({ status: 'processing', finalize: authority.directoryUrl })
  manager.serve(name)
  await manager.untilWaits(25_000)
  manager.pass(90_000)
  const { summary, trouble, failure } = await manager.status()
  t.same(
    [summary, trouble, failure],
    ['not available yet: 127.0.0.1 is still processing the order', undefined, undefined],
  )
  manager.pass(hourMs)
  await manager.untilWaits(25_000)
  manager.pass(90_000)
  t.match((await manager.status()).trouble, /is still processing the order for shop.example after/)
  authority.intercept = (_, answer) => answer()
  manager.pass(10 * minuteMs)
  t.match((await manager.status()).summary, /^until /)
  t.equal(authority.count('new-order'), 1)
})

t.test('a step that hangs times out, and its order is reused', async (t) => {
  const manager = await open(t)
  const { authority } = manager
  authority.intercept = ({ step }, answer) => (step === 'order' ? new Promise(() => {}) : answer())
  manager.serve(name)
  await manager.until('poll', () => authority.count('order') === 1)
  manager.pass(90_000)
  t.match((await manager.status()).trouble, 'no manager can reach 127.0.0.1 (n1: timeout)')
  authority.intercept = (_, answer) => answer()
  manager.pass(minuteMs)
  t.match((await manager.status()).summary, /^until /)
  t.equal(authority.count('new-order'), 1)
})

t.test('the contact address is registered, changed and removed on one account', async (t) => {
  const manager = await open(t)
  const { authority, cluster } = manager
  const setEmail = (email: string): void =>
    manager.submit({ type: 'acme.update', change: { email } })
  const problems = (): readonly string[] =>
    findAuthorityConditions(cluster.view, { nowMs: cluster.nowMs }).map(({ message }) => message)
  const stored = (email: string | undefined): Promise<void> =>
    manager.until(`contact ${email}`, () => cluster.view.cluster()?.acmeAccount?.email === email)
  authority.intercept = ({ step, payload }, answer) => {
    if (step !== 'new-account') return answer()
    if (payload?.contact === undefined)
      return problem(400, 'malformed', 'Accounts must have at least one contact.')
    return payload.contact[0]?.includes('bad') ? problem(400, 'invalidContact', 'no') : answer()
  }
  manager.serve(name)
  t.match((await manager.status()).trouble, '--acme-email ADDRESS')
  setEmail('a@shop.example')
  t.match((await manager.status()).summary, /^until /, 'the registration is repeated immediately')
  t.same(authority.contact, ['mailto:a@shop.example'])
  setEmail('bad@shop.example')
  await manager.until('rejection', () => problems().length > 0)
  t.match(problems(), [/could not be updated \(invalidContact: no\)/])
  setEmail('b@shop.example')
  await stored('b@shop.example')
  t.same([authority.contact, problems()], [['mailto:b@shop.example'], []])
  setEmail('')
  await stored(undefined)
  t.same([authority.contact, authority.count('new-order')], [[], 1])
})

t.test('an account whose first response was lost gets the current contact address', async (t) => {
  const manager = await open(t)
  const { authority } = manager
  authority.intercept = ({ step }, answer) =>
    step === 'new-account' ? { ...answer(), status: 502 } : answer()
  manager.serve(name)
  await manager.status()
  authority.intercept = (_, answer) => answer()
  manager.submit({ type: 'acme.update', change: { email: 'a@shop.example' } })
  manager.pass(minuteMs)
  await manager.status()
  t.same(authority.contact, ['mailto:a@shop.example'])
})

t.test('CA data that the leader rejects is recorded as a failure', async (t) => {
  const manager = await open(t)
  manager.gate = (what) => {
    if (what === 'certificate.ordered') throw new CodedError('invalid-argument', 'no such URL')
  }
  manager.serve(name)
  t.match((await manager.status()).trouble, /rejected shop.example: no such URL/)
})

t.test(
  'renewal information is fetched as often as Retry-After says, and the renewal order sets replaces',
  async (t) => {
    const manager = await open(t)
    const { authority, cluster } = manager
    manager.serve(name)
    await manager.untilWaits(6 * hourMs)
    await manager.until('advice', () => manager.commands.includes('certificate.advised'))
    const { renewalId = '', chain } = cluster.view.get('certificate', name)?.issued ?? {}
    manager.pass(5 * hourMs)
    await manager.untilWaits(hourMs)
    t.equal(authority.count('renewal'), 1, 'a new window does not trigger another request')

    authority.intercept = () => problem(500, 'serverInternal', 'later')
    manager.pass(hourMs)
    await manager.until('failure', () => manager.lines.join().includes('acme.no-advice'))
    t.equal((await manager.status()).trouble, undefined)

    authority.intercept = (_, answer) => answer()
    authority.windows.set(renewalId, { startMs: cluster.nowMs - hourMs, endMs: cluster.nowMs })
    manager.pass(hourMs)
    await manager.until('renewal', () => certificateFor(cluster.view, name)?.chain !== chain)
    t.same(
      authority.orders.map(({ replaces }) => replaces),
      [undefined, renewalId],
    )
  },
)

t.test('a lost replacement order or a deleted account does not block renewal', async (t) => {
  for (const loss of ['order', 'account']) {
    const manager = await open(t)
    const { authority, cluster } = manager
    manager.serve(name)
    await manager.until('advice', () => manager.commands.includes('certificate.advised'))
    const { renewalId, chain } = cluster.view.get('certificate', name)?.issued ?? {}
    const [first] = authority.orders
    if (loss === 'account') authority.forgetAccounts()
    else if (first) authority.orders.push({ ...first, id: 'lost', replaces: renewalId })
    manager.pass(61 * dayMs)
    await manager.until('renewal', () => certificateFor(cluster.view, name)?.chain !== chain)
    t.equal((await manager.status()).trouble, undefined, loss)
  }
})

t.test('a public IP address gets a short-lived certificate', async (t) => {
  const manager = await open(t)
  manager.serve('203.0.113.7')
  const { startMs = 0, endMs = 0 } = (await manager.status('203.0.113.7')).served ?? {}
  t.equal(endMs - startMs, 160 * hourMs)
})

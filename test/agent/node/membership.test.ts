// Tests how a node reacts to role changes and rejections. The node has real keys, certificates and
// a manager on disk, and the test plays the other managers.

import { existsSync, mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import t, { type Test } from 'tap'
import { type Clock, systemClock } from '../../../agent/base/clock.ts'
import type { NodeIdentity } from '../../../agent/keys/identity.ts'
import { KeyRotation } from '../../../agent/keys/key-rotation.ts'
import { ManagerKeys } from '../../../agent/keys/manager-keys.ts'
import { NodeCertificates } from '../../../agent/keys/node-certificates.ts'
import { NodeKeys } from '../../../agent/keys/node-keys.ts'
import { createTrust } from '../../../agent/keys/trust.ts'
import {
  ManagerLifecycle,
  type ManagerLifecycleOptions,
} from '../../../agent/manager/manager-lifecycle.ts'
import { Membership } from '../../../agent/node/membership.ts'
import { realDisk } from '../../../agent/storage/disk.ts'
import { makeUnlockKey, saveManagerKeys } from '../../../agent/storage/keystore.ts'
import { CodedError } from '../../../core/base/error.ts'
import type { MemberRow } from '../../../core/dispatch/table.ts'
import { joinState } from '../../../core/raft/bootstrap.ts'
import { createPeers } from '../../../net/cluster/peers.ts'
import { encodeCertificate } from '../../../net/secure/certificate.ts'
import { encodeTable } from '../../../net/secure/signed-table.ts'
import type { SessionWelcome } from '../../../net/wire/session-messages.ts'
import { makeClusterKeys, nodeIdOf } from '../../support/cluster-keys.ts'

const ownId = nodeIdOf(9)
const epoch = { counter: 1, id: 'e', parent: undefined }
const unknown = new CodedError('not-a-member', 'who is that?')
/** This clock's sleeps do not keep the test process alive. */
const clock: Clock = {
  ...systemClock,
  sleep: (ms) => new Promise((resolve) => void systemClock.after(ms, resolve)),
}

interface Stage {
  readonly membership: Membership
  readonly lifecycle: ManagerLifecycle
  readonly directory: string
  readonly identity: () => NodeIdentity
  /** How often the session was reopened and how often tasks were dropped. */
  readonly counts: { sessions: number; drops: number }
  readonly events: string[]
  /** Delivers a newer member table. Pass undefined to omit this node from the table. */
  readonly table: (own: Partial<MemberRow> | undefined, epoch?: number) => Promise<void>
  /** Delivers a session welcome, with a manager certificate if `isManager` is set. */
  readonly welcome: (options?: { readonly isManager: boolean }) => Promise<void>
  /** Waits for all pending changes. */
  readonly settle: () => Promise<void>
}

async function openStage(
  t: Test,
  start: {
    readonly isManager?: boolean
    readonly unlockKey?: Uint8Array
    readonly onDemoted?: (membership: Membership) => void
  } = {},
): Promise<Stage> {
  const directory = mkdtempSync(`${tmpdir()}/skep-membership-`)
  const place = { disk: realDisk, directory }
  const cluster = makeClusterKeys()
  const { clusterId, key: clusterKey } = cluster
  const certify = (role: 'worker' | 'manager', key: Uint8Array): Uint8Array =>
    encodeCertificate(
      { clusterId, nodeId: ownId, role, key, generation: 1, tableIndex: 1, issuedAtMs: 1 },
      clusterKey.privateKey,
    )
  const nodeKeys = await NodeKeys.make(place, { nowMs: clock.nowMs() })
  const made = start.isManager === true ? await ManagerKeys.make(place) : undefined
  const manager =
    made === undefined
      ? {}
      : { manager: { certificate: certify('manager', made.managerKey.publicKey), memberId: ownId } }
  if (made !== undefined && start.unlockKey !== undefined) {
    await saveManagerKeys(place, { keys: made.keys, unlockKey: start.unlockKey })
  }
  const trust = createTrust([clusterKey.publicKey], [])
  const counts = { sessions: 0, drops: 0 }
  const events: string[] = []
  const log = (_level: string, event: string): void => void events.push(event)
  const onFatal = (error: unknown): void => void t.fail('the process would end', { error })
  const renewSession = (): void => void counts.sessions++
  const certificates = new NodeCertificates({
    stateDirectory: directory,
    trust,
    nodeKeys,
    clock,
    log,
    renewSession,
    identity: {
      nodeId: ownId,
      clusterId,
      address: '127.0.0.1',
      epoch,
      ...manager,
      listenAddress: '127.0.0.1:0',
      managerAddress: '127.0.0.1:0',
      clusterKey: clusterKey.publicKey,
      formerKeys: [],
      successions: [],
      certificate: certify('worker', nodeKeys.inUse.publicKey),
    },
    machine: () => lifecycle.manager?.machine,
  })
  const handlers = { messages: {}, requests: {}, streams: {} }
  const peers = createPeers({
    identity: () => cluster.identity(9),
    admitGuest: () => Promise.reject(unknown),
    trust,
    agentVersion: 'test',
    clock,
    log,
    onFault: onFatal,
    handlers: { ...handlers, guests: {} },
  })
  const isClosing = (): boolean => closing.signal.aborted
  const closing = new AbortController()
  const lifecycle = new ManagerLifecycle({
    stateDirectory: directory,
    handlers,
    peers,
    trust,
    clock,
    log,
    onFatal,
    isClosing,
    keys: made === undefined ? undefined : await ManagerKeys.load(place),
    worker: { assign: () => undefined, moved: () => undefined },
    identity: () => certificates.identity,
    managerHandlers: () => [],
    onApplied: () => undefined,
    onOpened: () => undefined,
    onStopped: (reason) => membership.managerStopped(reason),
    onSealed: async () => undefined,
    isRejectedAsManager: () => membership.isRejectedAsManager,
  })
  const rotation = new KeyRotation({
    nodeKeys,
    clock,
    log,
    onFatal,
    certificates: () => certificates.current,
    managerKeys: () => lifecycle.keys,
    saveCertificates: (next) => certificates.replace(next),
    member: () => trust.member(ownId),
    service: { certify: () => Promise.reject(unknown), record: () => Promise.reject(unknown) },
    redial: () => undefined,
  })
  const membership = new Membership({
    clock: systemClock,
    trust,
    certificates,
    rotation,
    lifecycle,
    peers,
    renewSession,
    log,
    onFatal,
    isClosing,
    openManager: (options) => lifecycle.open(options),
    followConnections: () => undefined,
    followLock: async () => start.onDemoted?.(membership),
    askEpoch: (id) => void events.push(`ask ${id}`),
    dropTasks: () => void counts.drops++,
  })
  trust.watch(() => membership.followTable())
  t.teardown(async () => {
    closing.abort()
    await lifecycle.close()
    await peers.close()
    rmSync(directory, { recursive: true, force: true })
  })
  if (lifecycle.keys?.isLocked === false) await lifecycle.open({ initialState: joinState(epoch) })
  const settle = async (): Promise<void> => {
    // One change may queue further changes.
    for (let turn = 0; turn < 5; turn++) await membership.change(async () => undefined)
  }
  let index = 1
  const welcome: SessionWelcome = {
    heartbeatMs: 1_000,
    isQuorate: true,
    table: new Uint8Array(0),
    epoch,
  }
  return {
    membership,
    lifecycle,
    directory,
    identity: () => certificates.identity,
    counts,
    events,
    settle,
    table: async (own, epoch = 1) => {
      const key = new Uint8Array(32)
      const others = [1, 2, 3].map((number) => ({
        ...({
          id: nodeIdOf(number),
          role: 'manager',
          keys: { worker: key, manager: key },
        } as const),
        generation: 1,
        managerAddress: '127.0.0.1:1',
      }))
      const keys = { worker: nodeKeys.inUse.publicKey }
      const row = { id: ownId, role: 'worker', keys, generation: 1, ...own } as const
      const rows = own === undefined ? others : [...others, row]
      trust.take(encodeTable({ clusterId, epoch, index: ++index, rows }, clusterKey.privateKey))
      await settle()
    },
    welcome: async ({ isManager } = { isManager: false }) => {
      const key = lifecycle.keys?.managerKey.publicKey
      membership.welcomed({
        ...welcome,
        ...(isManager && key !== undefined ? { managerCertificate: certify('manager', key) } : {}),
      })
      await settle()
    },
  }
}

t.test(
  'a promoted worker creates keys, and becomes a manager when it gets a certificate',
  async (t) => {
    const { table, welcome, lifecycle, identity, counts, events, directory } = await openStage(t)
    await table({ role: 'worker' })
    t.equal(lifecycle.keys, undefined)
    await table({ role: 'manager' })
    t.equal(lifecycle.keys?.isLocked, false)
    t.equal(lifecycle.manager, undefined, 'the keys are not certified yet')
    t.equal(counts.sessions, 1, 'the session is reopened to send the new keys')
    await welcome()
    t.equal(lifecycle.manager, undefined)
    await welcome({ isManager: true })
    t.ok(lifecycle.manager)
    t.equal(identity().manager?.memberId, ownId)
    t.ok(existsSync(`${directory}/raft`))
    t.ok(events.includes('manager.opened'))
  },
)

t.test('a manager certificate that arrives after a demotion is ignored', async (t) => {
  const { table, welcome, lifecycle, identity } = await openStage(t)
  await table({ role: 'manager' })
  await table({ role: 'worker' })
  await welcome({ isManager: true })
  t.equal(lifecycle.manager, undefined)
  t.equal(identity().manager, undefined)
})

t.test('a demoted manager becomes a worker and removes its log and manager keys', async (t) => {
  const { table, lifecycle, identity, directory, events } = await openStage(t, { isManager: true })
  await table({ role: 'manager' })
  t.ok(lifecycle.manager)
  await table({ role: 'worker' })
  t.equal(lifecycle.manager, undefined)
  t.equal(lifecycle.keys, undefined)
  t.equal(identity().manager, undefined)
  t.notOk(existsSync(`${directory}/raft`))
  t.notOk(existsSync(`${directory}/manager.key`))
  t.same(events.slice(-1), ['manager.closed'])
})

t.test(
  'a manager that was demoted and promoted while offline becomes a new Raft member',
  async (t) => {
    const { table, welcome, lifecycle, identity } = await openStage(t, { isManager: true })
    const before = lifecycle.keys?.managerKey.publicKey
    await table({ role: 'manager', generation: 2 })
    t.equal(identity().manager, undefined, 'the earlier Raft membership is discarded')
    t.notSame(lifecycle.keys?.managerKey.publicKey, before)
    await welcome({ isManager: true })
    t.equal(identity().manager?.memberId, `${ownId}.2`)
  },
)

t.test('a locked manager is demoted only after it is unlocked', async (t) => {
  const unlockKey = makeUnlockKey()
  const stage = await openStage(t, { isManager: true, unlockKey })
  const { table, lifecycle, identity, membership, settle } = stage
  await table({ role: 'worker' })
  t.equal(lifecycle.isLocked, true)
  t.ok(identity().manager)
  await lifecycle.keys?.unlock(unlockKey)
  membership.reconnect()
  await settle()
  t.equal(identity().manager, undefined)
})

t.test(
  'a node that is missing from the table drops its tasks until a manager accepts it',
  async (t) => {
    const { table, welcome, membership, counts, events } = await openStage(t)
    await table(undefined)
    await table(undefined)
    t.equal(counts.drops, 1)
    t.match(
      membership.trouble,
      /was removed from the cluster; .* run "agent leave --force" here, which erases/,
    )
    await welcome()
    t.equal(membership.trouble, undefined)
    t.ok(events.includes('node.taken-back'))
  },
)

t.test(
  'a node is expelled when two of three managers reject it, but not when one does',
  async (t) => {
    const { table, welcome, membership, counts } = await openStage(t)
    await table({})
    membership.refused(nodeIdOf(1), unknown, false)
    membership.refused(nodeIdOf(1), unknown, false)
    t.equal(membership.trouble, 'who is that?')
    t.equal(counts.drops, 0)
    await welcome()
    t.equal(membership.trouble, undefined)
    membership.refused(nodeIdOf(2), unknown, false)
    t.equal(counts.drops, 0, 'a welcome clears earlier rejections')
    membership.refused(nodeIdOf(3), unknown, false)
    t.equal(counts.drops, 1)
  },
)

t.test('a rejection by the leader expels the node immediately', async (t) => {
  const { table, membership, counts } = await openStage(t)
  await table({})
  membership.refused(nodeIdOf(1), unknown, true)
  t.equal(counts.drops, 1)
})

t.test('a rejected manager connects as a worker until it is recognized again', async (t) => {
  const { table, welcome, membership, lifecycle, counts } = await openStage(t, { isManager: true })
  await table({ role: 'manager' })
  membership.refused(nodeIdOf(1), unknown, false)
  t.equal(membership.isRejectedAsManager, true)
  t.equal(membership.trouble, undefined)
  t.equal(counts.sessions, 1)
  await welcome()
  t.equal(membership.isRejectedAsManager, false, 'the table still lists the node as a manager')
  t.ok(lifecycle.manager)
})

t.test('a manager that runs from copied state stops and reports the reason', async (t) => {
  const { table, membership, lifecycle, settle } = await openStage(t, { isManager: true })
  await table({ role: 'manager' })
  membership.managerStopped({ type: 'outdated' })
  await settle()
  t.equal(lifecycle.manager, undefined)
  t.match(membership.trouble, /its state directory was copied/)
})

t.test('a manager that a recovery has left out sets its files aside, even if locked', async (t) => {
  for (const lock of [{}, { unlockKey: makeUnlockKey() }]) {
    const stage = await openStage(t, { isManager: true, ...lock })
    const { table, membership, lifecycle, identity, directory, counts, settle } = stage
    const files = readdirSync(directory).filter((name) => ['manager.key', 'raft'].includes(name))
    const recovered = { counter: 2, id: 'f', parent: epoch.id }
    await table({ role: 'worker' }, 2)
    membership.superseded(recovered)
    await settle()
    t.same([lifecycle.manager, lifecycle.keys, identity().manager], Array(3).fill(undefined))
    t.same(identity().epoch, recovered)
    t.same(readdirSync(`${directory}/former-manager-1`), files)
    t.notOk(files.some((name) => existsSync(`${directory}/${name}`)))
    t.same([membership.trouble, counts.drops], [undefined, 0])
  }
})

t.test('a manager that is told of a recovery asks for the table and keeps its tasks', async (t) => {
  const { table, membership, counts, events } = await openStage(t, { isManager: true })
  await table({ role: 'manager' })
  const detail = { isExpelled: true, isRecovered: true }
  membership.refused(
    nodeIdOf(1),
    new CodedError('permission-denied', 'recovered', { detail }),
    true,
  )
  t.ok(events.includes(`ask ${nodeIdOf(1)}`))
  t.equal(counts.drops, 0)
})

t.test('a late rejection of the manager key does not expel a demoted manager', async (t) => {
  const onDemoted = (membership: Membership): void => {
    for (const number of [1, 2]) membership.refused(nodeIdOf(number), unknown, false)
  }
  const { table, counts } = await openStage(t, { isManager: true, onDemoted })
  await table({ role: 'worker' }, 2)
  t.equal(counts.drops, 0)
})

t.test('a demotion keeps the keys until the identity has been saved', async (t) => {
  const { lifecycle, directory } = await openStage(t, { isManager: true })
  await lifecycle.close()
  const saveAsWorker = () => Promise.reject(new Error('the power failed'))
  await t.rejects(lifecycle.demote({ isKept: false, saveAsWorker }))
  t.ok(existsSync(`${directory}/manager.key`) && existsSync(`${directory}/raft`))
})

t.test('a promotion after an interrupted demotion does not reuse the old files', async (t) => {
  const { lifecycle, directory } = await openStage(t, { isManager: true })
  await lifecycle.close()
  const restarted = new ManagerLifecycle({ stateDirectory: directory } as ManagerLifecycleOptions)
  await restarted.makeKeys()
  t.notSame(restarted.keys?.managerKey.publicKey, lifecycle.keys?.managerKey.publicKey)
  t.notOk(existsSync(`${directory}/raft`) || existsSync(`${directory}/starts`))
})

t.test('a copy closes its manager, drops its tasks and ignores the member table', async (t) => {
  const { table, membership, lifecycle, counts, identity } = await openStage(t, { isManager: true })
  membership.copied('this machine is a copy')
  await table({ role: 'worker' })
  membership.refused(nodeIdOf(1), unknown, true)
  t.same([lifecycle.manager, membership.trouble], [undefined, 'this machine is a copy'])
  t.equal(counts.drops, 1)
  t.ok(identity().manager)
})

t.test('a node that is leaving ignores the member table', async (t) => {
  const { table, membership, counts } = await openStage(t)
  membership.leave()
  await table(undefined)
  t.equal(membership.trouble, undefined)
  t.equal(counts.drops, 0)
})

t.test('a promotion during a demotion does not use the deleted key', async (t) => {
  const late = { table: new Uint8Array(0), epoch, managerCertificate: new Uint8Array(1) }
  const during: boolean[] = []
  const stage = await openStage(t, {
    isManager: true,
    onDemoted: (membership) => {
      during.push(membership.isLosingManagerKey)
      membership.welcomed(late)
    },
  })
  t.equal(stage.membership.isLosingManagerKey, false)
  await stage.table({ role: 'manager', generation: 2 })
  t.strictSame(during, [true])
  t.equal(stage.identity().manager, undefined, 'the late certificate is ignored')
  t.equal(stage.membership.isLosingManagerKey, false)
  await stage.welcome({ isManager: true })
  t.ok(stage.lifecycle.manager, 'the promotion finishes with a new key')
})

// Key rotation: a connected node changes its own keys when they have reached a certain age. The next key
// is certified and on the disk before the cluster is told of it, and the old one is erased last.
//
//   1. new keys, and the cluster's certificates for them          (nobody else knows of them)
//   2. both are written down beside those in use                  node.key, manager.key
//   3. the log: the node goes by the new ones
//   4. the table with them comes: their certificates are taken    node.state; this is the change
//   5. the old ones are erased                                    node.key, manager.key
//
// A crash between 3 and 4 leaves a node that shows a key which nobody takes any more: when it is refused,
// it shows the other one. All of it may be done again from the start at any time. Nothing depends on its
// being done: a node that misses its time, for years perhaps, is let in as ever. A locked manager changes
// the key of its worker only.

import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { MemberRow } from '../../core/dispatch/table.ts'
import type { NodePublicKeys } from '../../core/object/node.ts'
import { isEqual, type KeyPair, makeExchangeKeys } from '../../net/secure/crypto.ts'
import type { Clock } from '../base/clock.ts'
import type { NextKey } from '../storage/keystore.ts'
import type { ManagerKeys } from './manager-keys.ts'
import type { NodeKeys } from './node-keys.ts'

/** The cluster's certificates for a node's keys. */
export interface KeyCertificates {
  readonly worker: Uint8Array
  /** Of a manager. */
  readonly manager?: Uint8Array
}

/** Where a node turns to with its next keys. Both throw unavailable, no-leader, timeout. */
export interface CertificateService {
  readonly certify: (keys: NodePublicKeys) => Promise<KeyCertificates>
  /** Resolves when it is committed; throws conflict if the node goes by other keys than `from`. */
  readonly record: (change: KeyChange) => Promise<void>
}

export interface KeyChange {
  readonly from: NodePublicKeys
  readonly keys: NodePublicKeys
}

export interface KeyRotationOptions {
  readonly nodeKeys: NodeKeys
  /** The manager's, locked or not; undefined on a worker. */
  readonly managerKeys: () => ManagerKeys | undefined
  /** Those that node.state holds: they say which keys are in use. */
  readonly certificates: () => KeyCertificates
  /** Writes other ones down. */
  readonly saveCertificates: (certificates: Partial<KeyCertificates>) => Promise<void>
  /** This node's row of the table. */
  readonly member: () => MemberRow | undefined
  readonly service: CertificateService
  /** Makes connections anew, under the new key. */
  readonly redial: () => void
  readonly clock: Pick<Clock, 'nowMs' | 'steadyMs' | 'after' | 'randomBytes'>
  readonly log: Log
  /** The process must end. */
  readonly onFatal: (error: unknown) => void
}

/** A key is changed at a random point between these parts of its time, so that not all do at once. */
const earliestPart = 0.5
const latestPart = 0.8
/** The age is checked so often: a timer cannot wait for months, and clocks are set. */
const checkMsMax = 3_600_000
const retryMsMin = 5_000
const retryMsMax = 3_600_000
/** By then all managers have the table with the new key. */
const redialMs = 2_000

export class KeyRotation {
  readonly #options: KeyRotationOptions
  #madeAtMs: number
  /** Of the time that a key may be used, the part after which it is changed. */
  #part: number
  #keyMsMax: number | undefined
  #failures = 0
  /** By the steady clock: no two tries are nearer than this, whatever the other clock does. */
  #retryAtMs = -Infinity
  /** Others are shown the next key, for they do not take the one in use. */
  #showsNext = false
  #isRotating = false
  #isClosed = false
  #cancelCheck: (() => void) | undefined
  #lastStep: Promise<void> = Promise.resolve()

  constructor(options: KeyRotationOptions) {
    const { nodeKeys, clock } = options
    this.#options = options
    this.#madeAtMs = Math.min(nodeKeys.madeAtMs ?? Infinity, clock.nowMs())
    this.#part = drawPart(clock)
  }

  /** A session is open: keys are to be changed before they are so old. */
  setMaxAge(keyMsMax: number | undefined): void {
    this.#keyMsMax = keyMsMax
    if (keyMsMax !== undefined) this.#check()
  }

  /** The member table is another, or the manager's keys have been opened. */
  followTable(): Promise<void> {
    return this.hasNext() ? this.#inTurn(() => this.#followTable()) : Promise.resolve()
  }

  /** What to show to others. */
  inUse(role: 'worker' | 'manager'): NextKey {
    const { nodeKeys } = this.#options
    const managerKeys = role === 'manager' ? this.#managerKeys : undefined
    const next = role === 'manager' ? managerKeys?.next : nodeKeys.next
    if (this.#showsNext && next !== undefined) return next
    const { worker, manager } = this.#options.certificates()
    return managerKeys !== undefined && manager !== undefined
      ? { keys: managerKeys.keysFor(manager), certificate: manager }
      : { keys: nodeKeys.keysFor(worker), certificate: worker }
  }

  /** Others do not take us for a member; true if there is another key, which is shown from now on. */
  refused(): boolean {
    this.#showsNext = !this.#showsNext && this.hasNext()
    if (this.#showsNext) this.#options.log('info', 'key.next-shown', {})
    return this.#showsNext
  }

  hasNext(): boolean {
    return this.#options.nodeKeys.next !== undefined || this.#managerKeys?.next !== undefined
  }

  close(): void {
    this.#isClosed = true
    this.#cancelCheck?.()
  }

  /** The manager's keys, if they are open and there is a certificate that makes it one. */
  get #managerKeys(): ManagerKeys | undefined {
    const keys = this.#options.managerKeys()
    const isManager = this.#options.certificates().manager !== undefined
    return isManager && keys?.isLocked === false ? keys : undefined
  }

  /** Steps run one after the other. */
  #inTurn(run: () => Promise<void>): Promise<void> {
    const done = this.#lastStep.then(run)
    this.#lastStep = done.catch(() => undefined)
    return done
  }

  #dueAtMs(): number {
    if (this.#keyMsMax === undefined) return Infinity
    // What was begun is brought to its end, and what lay open counts no more.
    if (this.hasNext() || this.#managerKeys?.isExposed === true) return -Infinity
    return this.#madeAtMs + this.#keyMsMax * this.#part
  }

  /** How long until it is due, and not just tried in vain. */
  #waitMs(): number {
    const { clock } = this.#options
    // A clock that was put back does not make a key younger than now.
    this.#madeAtMs = Math.min(this.#madeAtMs, clock.nowMs())
    return Math.max(this.#dueAtMs() - clock.nowMs(), this.#retryAtMs - clock.steadyMs())
  }

  /** Changes the keys if that is due, else checks again later. */
  #check(): void {
    this.#cancelCheck?.()
    // What is under way checks again when it ends.
    if (this.#isClosed || this.#isRotating) return
    const { clock } = this.#options
    if (this.#waitMs() <= 0) {
      const pauseMs = Math.min(retryMsMax, retryMsMin * 2 ** Math.min(this.#failures, 10))
      this.#retryAtMs = clock.steadyMs() + pauseMs
      void this.#rotate()
      return
    }
    const waitMs = Math.min(checkMsMax, Math.max(1, this.#waitMs()))
    this.#cancelCheck = clock.after(waitMs, () => this.#check())
  }

  #rotate(): Promise<void> {
    const { log, onFatal } = this.#options
    this.#isRotating = true
    return this.#inTurn(() => this.#changeKeys())
      .catch((error: unknown) => {
        if (!(error instanceof CodedError)) return onFatal(error)
        this.#failures++
        if (this.#isClosed) return
        log('warn', 'key.not-rotated', { reason: error.message, failures: this.#failures })
      })
      .finally(() => {
        this.#isRotating = false
        this.#check()
      })
  }

  /** Steps 1 to 3. */
  async #changeKeys(): Promise<void> {
    const { nodeKeys, service, clock } = this.#options
    await this.#eraseOld()
    if (this.#isClosed || this.#dueAtMs() > clock.nowMs()) return
    const managerKeys = this.#managerKeys
    const worker = nodeKeys.next?.keys ?? makeExchangeKeys()
    const manager =
      managerKeys === undefined ? undefined : (managerKeys.next?.keys ?? makeExchangeKeys())
    const keys = publicKeys({ worker, manager })
    const certificates = await service.certify(keys)
    if (this.#isClosed) return
    if (this.#managerKeys !== managerKeys) {
      throw new CodedError('conflict', 'the role of this node has changed meanwhile')
    }
    if (manager !== undefined && certificates.manager !== undefined) {
      await managerKeys?.saveNext({ keys: manager, certificate: certificates.manager })
    }
    await nodeKeys.saveNext({ keys: worker, certificate: certificates.worker })
    await service.record({ from: publicKeys(this.#certifiedKeys()), keys })
    this.#failures = 0
  }

  /** Those that the node's certificates are for. */
  #certifiedKeys(): KeyPairs {
    const { worker, manager } = this.#options.certificates()
    const managerKeys = this.#managerKeys
    return {
      worker: this.#options.nodeKeys.keysFor(worker),
      ...(manager === undefined || managerKeys === undefined
        ? {}
        : { manager: managerKeys.keysFor(manager) }),
    }
  }

  /** Step 4: takes the certificates of the next keys if the table has those keys. */
  async #followTable(): Promise<void> {
    const { nodeKeys, member, saveCertificates, redial, clock, log } = this.#options
    const { keys: recorded } = member() ?? {}
    if (this.#isClosed || recorded === undefined) return
    const worker = certificateFor(recorded.worker, nodeKeys.next)
    const manager = certificateFor(recorded.manager, this.#managerKeys?.next)
    if (worker === undefined && manager === undefined) return
    await saveCertificates({
      ...defined({ worker, manager }),
    })
    this.#showsNext = false
    await this.#eraseOld()
    const halves = [worker && 'worker', manager && 'manager'].filter(Boolean).join(' ')
    log('info', 'key.rotated', { halves })
    this.#check()
    clock.after(redialMs, () => {
      if (!this.#isClosed) redial()
    })
  }

  /** Step 5, also where a crash came before it. */
  async #eraseOld(): Promise<void> {
    const { nodeKeys, clock } = this.#options
    const { worker, manager } = this.#certifiedKeys()
    if (worker === nodeKeys.next?.keys) {
      this.#madeAtMs = clock.nowMs()
      this.#part = drawPart(clock)
      await nodeKeys.useNext(this.#madeAtMs)
    }
    const managerKeys = this.#managerKeys
    if (manager !== undefined && manager === managerKeys?.next?.keys) await managerKeys.useNext()
  }
}

interface KeyPairs {
  readonly worker: KeyPair
  readonly manager?: KeyPair | undefined
}

/** That of the next key, if it is the one that the cluster has recorded. */
function certificateFor(
  recorded: Uint8Array | undefined,
  next: NextKey | undefined,
): Uint8Array | undefined {
  const isNext =
    next !== undefined && recorded !== undefined && isEqual(next.keys.publicKey, recorded)
  return isNext ? next.certificate : undefined
}

function drawPart(clock: Pick<Clock, 'randomBytes'>): number {
  const [high = 0, low = 0] = clock.randomBytes(2)
  return earliestPart + ((high * 256 + low) / 65_536) * (latestPart - earliestPart)
}

function publicKeys({ worker, manager }: KeyPairs): NodePublicKeys {
  return {
    worker: worker.publicKey,
    ...(manager === undefined ? {} : { manager: manager.publicKey }),
  }
}

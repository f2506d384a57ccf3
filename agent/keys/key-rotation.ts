// Rotates a connected node's keys when they reach a certain age. The new key is certified and saved
// before the cluster records it, and the old key is erased last.
//
//   1. Generate new keys and obtain certificates for them.          (no other node uses them yet)
//   2. Save them next to the current keys.                          node.key, manager.key
//   3. Record the new public keys in the Raft log.
//   4. When the member table lists them, switch certificates.       node.state; this commits the rotation
//   5. Erase the old keys.                                          node.key, manager.key
//
// After a crash between steps 3 and 4, the node presents its old key, which peers no longer accept.
// When a peer rejects that key, the node presents the new key. The procedure can be restarted at
// any time. Rotation is not enforced, so a node that has not rotated its keys, even for years, is
// still accepted. A locked manager rotates only its worker key.

import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import type { MemberRow } from '../../core/dispatch/table.ts'
import type { NodePublicKeys } from '../../core/object/node.ts'
import { Backoff } from '../../net/base/backoff.ts'
import { isEqual, type KeyPair, makeExchangeKeys } from '../../net/secure/crypto.ts'
import type { Clock } from '../base/clock.ts'
import type { NextKey } from '../storage/keystore.ts'
import type { ManagerKeys } from './manager-keys.ts'
import type { NodeKeys } from './node-keys.ts'

/** The cluster's certificates for a node's keys. */
export interface KeyCertificates {
  readonly worker: Uint8Array
  /** The manager certificate, which only managers have. */
  readonly manager?: Uint8Array
}

/**
 * Certifies and records a node's new keys. Both methods throw `unavailable`, `no-leader` or `timeout`.
 */
export interface CertificateService {
  readonly certify: (keys: NodePublicKeys) => Promise<KeyCertificates>
  /**
   * Resolves when the change is committed. Throws `conflict` if the node's recorded keys differ from
   * `from`.
   */
  readonly record: (change: KeyChange) => Promise<void>
}

export interface KeyChange {
  readonly from: NodePublicKeys
  readonly keys: NodePublicKeys
}

export interface KeyRotationOptions {
  readonly nodeKeys: NodeKeys
  /** Returns the manager's keys, even if they are locked, or undefined on a worker. */
  readonly managerKeys: () => ManagerKeys | undefined
  /**
   * Returns the certificates from the file node.state. These certificates determine which keys are
   * in use.
   */
  readonly certificates: () => KeyCertificates
  /** Saves new certificates to node.state. */
  readonly saveCertificates: (certificates: Partial<KeyCertificates>) => Promise<void>
  /** Returns this node's row of the member table. */
  readonly member: () => MemberRow | undefined
  readonly service: CertificateService
  /** Reconnects to peers with the new key. */
  readonly redial: () => void
  readonly clock: Pick<Clock, 'nowMs' | 'steadyMs' | 'after' | 'randomBytes'>
  readonly log: Log
  /** Called with an error that must terminate the process. */
  readonly onFatal: (error: unknown) => void
}

/**
 * A key is rotated when its age reaches a random fraction of the maximum age, so that nodes do not
 * all rotate together. These are the bounds of that fraction.
 */
const earliestPart = 0.5
const latestPart = 0.8
/**
 * The key's age is checked at least this often. A single long timer would not work, because a timer
 * cannot wait for months and the system clock may be changed.
 */
const checkMsMax = 3_600_000
const backoffLimits = { firstMs: 5_000, maxMs: 3_600_000 }
/**
 * The delay before reconnecting. It gives all managers time to receive the member table that has
 * the new key.
 */
const redialMs = 2_000

export class KeyRotation {
  readonly #options: KeyRotationOptions
  #madeAtMs: number
  /** The monotonic time since which this process has had the keys. */
  #heldSinceMs: number
  /** The fraction of the maximum age at which the current key is rotated. */
  #part: number
  #keyMsMax: number | undefined
  readonly #backoff: Backoff
  /**
   * The earliest time of the next attempt. It is monotonic, so changing the wall clock cannot cause
   * rapid retries.
   */
  #retryAtMs = -Infinity
  /**
   * Whether this node presents its new key to peers, because they have rejected its current key.
   */
  #showsNext = false
  #isRotating = false
  #isClosed = false
  #cancelCheck: (() => void) | undefined
  #lastStep: Promise<void> = Promise.resolve()

  constructor(options: KeyRotationOptions) {
    const { nodeKeys, clock } = options
    this.#options = options
    this.#backoff = new Backoff(backoffLimits, options.clock)
    this.#madeAtMs = nodeKeys.madeAtMs ?? Infinity
    this.#heldSinceMs = clock.steadyMs()
    this.#part = drawPart(clock)
  }

  /** Sets the maximum key age. This method is called when a session opens. */
  setMaxAge(keyMsMax: number | undefined): void {
    this.#keyMsMax = keyMsMax
    if (keyMsMax !== undefined) this.#check()
  }

  /**
   * Continues a pending rotation after the member table has changed or the manager has been
   * unlocked.
   */
  followTable(): Promise<void> {
    return this.hasNext() ? this.#inTurn(() => this.#followTable()) : Promise.resolve()
  }

  /** Returns the key and certificate to present to peers. */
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

  /**
   * Handles a peer's rejection of the current key. If a rotation has already created a new key, the
   * node presents that key from now on, and this method returns true.
   */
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

  /** The manager's keys, if they are unlocked and the node has a manager certificate. */
  get #managerKeys(): ManagerKeys | undefined {
    const keys = this.#options.managerKeys()
    const isManager = this.#options.certificates().manager !== undefined
    return isManager && keys?.isLocked === false ? keys : undefined
  }

  /** Runs steps one at a time. */
  #inTurn(run: () => Promise<void>): Promise<void> {
    const done = this.#lastStep.then(run)
    this.#lastStep = done.catch(() => undefined)
    return done
  }

  #dueAtMs(): number {
    if (this.#keyMsMax === undefined) return Infinity
    // Rotate immediately if a rotation is unfinished or the manager key was once stored
    // unencrypted.
    if (this.hasNext() || this.#managerKeys?.isExposed === true) return -Infinity
    const { clock } = this.#options
    // While the clock is behind, the keys are as old as the time for which this process has had them.
    const heldAtMs = clock.nowMs() - (clock.steadyMs() - this.#heldSinceMs)
    return Math.min(this.#madeAtMs, heldAtMs) + this.#keyMsMax * this.#part
  }

  /** Returns the time until the next rotation attempt, including any retry delay. */
  #waitMs(): number {
    const { clock } = this.#options
    return Math.max(this.#dueAtMs() - clock.nowMs(), this.#retryAtMs - clock.steadyMs())
  }

  /** Rotates the keys if rotation is due, and otherwise schedules another check. */
  #check(): void {
    this.#cancelCheck?.()
    // A rotation that is in progress repeats this check when it finishes.
    if (this.#isClosed || this.#isRotating) return
    const { clock } = this.#options
    if (this.#waitMs() <= 0) {
      this.#retryAtMs = clock.steadyMs() + this.#backoff.nextMs()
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
        if (this.#isClosed) return
        log('warn', 'key.not-rotated', { reason: error.message, failures: this.#backoff.failures })
      })
      .finally(() => {
        this.#isRotating = false
        this.#check()
      })
  }

  /** Performs steps 1 to 3 of the rotation described at the top of this file. */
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
      throw new CodedError('conflict', 'the role of this node changed during key rotation')
    }
    if (manager !== undefined && certificates.manager !== undefined) {
      await managerKeys?.saveNext({ keys: manager, certificate: certificates.manager })
    }
    await nodeKeys.saveNext({ keys: worker, certificate: certificates.worker })
    await service.record({ from: publicKeys(this.#certifiedKeys()), keys })
    this.#backoff.reset()
  }

  /** Returns the keys that match the node's current certificates. */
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

  /**
   * Switches to the new certificates once the member table lists the new keys. This is step 4 in
   * the list at the top of this file.
   */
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

  /**
   * Erases the old keys (step 5 at the top of this file). This method also completes a rotation
   * that a crash interrupted.
   */
  async #eraseOld(): Promise<void> {
    const { nodeKeys, clock } = this.#options
    const { worker, manager } = this.#certifiedKeys()
    if (worker === nodeKeys.next?.keys) {
      this.#madeAtMs = clock.nowMs()
      this.#heldSinceMs = clock.steadyMs()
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

/** Returns the certificate for this node's new key, if the cluster has recorded that key. */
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

// Manages the certificates that this node presents to peers. They are renewed when the cluster's
// key or the node's key changes. A manager signs its own certificates, and a worker receives its
// certificate when it opens a session.

import type { Log } from '../../core/base/log-record.ts'
import type { ManagerMachine } from '../../core/machine/manager.ts'
import { Backoff } from '../../net/base/backoff.ts'
import { type CertificateRole, isSignedBy, keyInCertificate } from '../../net/secure/certificate.ts'
import { isEqual } from '../../net/secure/crypto.ts'
import type { Clock } from '../base/clock.ts'
import { certify } from './certify.ts'
import { type NodeIdentity, saveAddresses, saveIdentity } from './identity.ts'
import type { KeyCertificates } from './key-rotation.ts'
import type { NodeKeys } from './node-keys.ts'
import type { Trust } from './trust.ts'

export interface NodeCertificatesOptions {
  readonly stateDirectory: string
  readonly identity: NodeIdentity
  readonly trust: Pick<Trust, 'clusterKeys' | 'chain' | 'table'>
  readonly nodeKeys: NodeKeys
  /** Returns the manager state machine while this node is a manager. */
  readonly machine: () => ManagerMachine | undefined
  /**
   * Reopens the session with a manager. The manager sends a new certificate when the session opens.
   */
  readonly renewSession: () => void
  readonly clock: Pick<Clock, 'nowMs' | 'after' | 'randomBytes'>
  readonly log: Log
}

/**
 * The delay before this node asks again for a certificate that is signed with the new cluster key.
 */
const backoffLimits = { firstMs: 1_000, maxMs: 10_000 }

export class NodeCertificates {
  readonly #options: NodeCertificatesOptions
  readonly #backoff: Backoff
  #identity: NodeIdentity
  #cancelRetry: (() => void) | undefined

  constructor(options: NodeCertificatesOptions) {
    this.#options = options
    this.#backoff = new Backoff(backoffLimits, options.clock)
    this.#identity = options.identity
  }

  get identity(): NodeIdentity {
    return this.#identity
  }

  /** Saves a new identity to disk and then starts using it. Throws `disk-full`. */
  async setIdentity(identity: NodeIdentity): Promise<void> {
    await saveIdentity(this.#options.stateDirectory, identity)
    this.#identity = identity
  }

  /** Starts using an identity with other addresses, even if the disk is full. */
  async setAddresses(identity: NodeIdentity): Promise<void> {
    await saveAddresses(identity, this.#options)
    this.#identity = identity
  }

  /** The certificates in use. */
  get current(): KeyCertificates {
    const { certificate: worker, manager } = this.#identity
    return manager === undefined ? { worker } : { worker, manager: manager.certificate }
  }

  /**
   * Replaces the certificates. From then on, the node uses the keys that the new certificates
   * certify.
   */
  async replace({ worker, manager }: Partial<KeyCertificates>): Promise<void> {
    const { manager: before, ...rest } = this.#identity
    const next = {
      ...rest,
      certificate: worker ?? rest.certificate,
      ...(before === undefined
        ? {}
        : { manager: { ...before, certificate: manager ?? before.certificate } }),
    }
    // A manager signs its own certificates again, so that they contain the log index of the member
    // table that lists the new key. From this index, a peer with an older table can see that its
    // table is outdated. The peer then accepts the new key.
    await this.setIdentity({ ...next, ...this.#signOwn(next.clusterKey, next) })
  }

  /** Returns the cluster key that signed the worker certificate. */
  signer(): Uint8Array {
    const { certificate, clusterKey } = this.#identity
    const keys = this.#options.trust.clusterKeys()
    return keys.find((key) => isSignedBy(certificate, [key])) ?? clusterKey
  }

  /** If the cluster's key has changed, saves the new key and obtains new certificates. */
  async followClusterKey(): Promise<void> {
    const { trust, renewSession, log } = this.#options
    const [clusterKey, ...formerKeys] = trust.clusterKeys()
    if (clusterKey === undefined) return
    const identity = this.#identity
    const isKnown = isEqual(clusterKey, identity.clusterKey)
    const { certificate, manager } = identity
    const isSigner = this.#canSign(clusterKey, identity)
    const own = isSigner ? [certificate, manager?.certificate ?? certificate] : []
    if (isKnown && own.every((each) => isSignedBy(each, [clusterKey]))) return
    const signed = this.#signOwn(clusterKey, identity)
    const successions = trust.chain()
    await this.setIdentity({ ...identity, ...signed, clusterKey, formerKeys, successions })
    log('info', 'cluster.key-followed', { own: signed !== undefined })
    renewSession()
  }

  /**
   * Accepts the certificate that a manager sent when the session opened. If that manager did not
   * yet know about the cluster's new key, the certificate is requested again later.
   */
  async takeCertificate(certificate: Uint8Array | undefined): Promise<void> {
    const { machine, nodeKeys, renewSession, clock } = this.#options
    const { clusterKey } = this.#identity
    if (machine() !== undefined || isEqual(this.signer(), clusterKey)) return
    const key = nodeKeys.keysFor(this.#identity.certificate).publicKey
    const isOurs = certificate !== undefined && isEqual(keyInCertificate(certificate), key)
    if (isOurs && isSignedBy(certificate, [clusterKey])) {
      await this.setIdentity({ ...this.#identity, certificate })
      this.#backoff.reset()
      renewSession()
      return
    }
    this.#cancelRetry?.()
    this.#cancelRetry = clock.after(this.#backoff.nextMs(), renewSession)
  }

  close(): void {
    this.#cancelRetry?.()
  }

  /** Reports whether this node is a manager whose Raft log already contains `clusterKey`. */
  #canSign(clusterKey: Uint8Array, { manager }: NodeIdentity): boolean {
    const cluster = this.#options.machine()?.view.cluster()
    return (
      manager !== undefined && cluster !== undefined && isEqual(cluster.key.publicKey, clusterKey)
    )
  }

  /** Signs new worker and manager certificates. Returns undefined if this node cannot sign. */
  #signOwn(
    clusterKey: Uint8Array,
    identity: NodeIdentity,
  ): Pick<NodeIdentity, 'certificate' | 'manager'> | undefined {
    const { nodeId: id, certificate, manager } = identity
    const machine = this.#options.machine()
    const cluster = machine?.view.cluster()
    if (machine === undefined || manager === undefined || cluster === undefined) return undefined
    if (!this.#canSign(clusterKey, identity)) return undefined
    const nowMs = this.#options.clock.nowMs()
    const tableIndex = this.#options.trust.table()?.index
    const sign = (role: CertificateRole, before: Uint8Array): Uint8Array =>
      certify(cluster, machine, { id, role, key: keyInCertificate(before), nowMs, tableIndex })
    return {
      certificate: sign('worker', certificate),
      manager: { ...manager, certificate: sign('manager', manager.certificate) },
    }
  }
}

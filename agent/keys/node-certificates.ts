// Node certificates: the cluster's signature on the keys of this node, which it shows to others. They are
// renewed when the cluster has another key, or when the node has one itself. A manager signs its own, as
// of its log; a worker is given them with its session.

import type { Log } from '../../core/base/log-record.ts'
import type { ManagerMachine } from '../../core/machine/manager.ts'
import { type CertificateRole, isSignedBy, keyInCertificate } from '../../net/secure/certificate.ts'
import { isEqual } from '../../net/secure/crypto.ts'
import type { Clock } from '../base/clock.ts'
import { certify } from './certify.ts'
import { type NodeIdentity, saveIdentity } from './identity.ts'
import type { KeyCertificates } from './key-rotation.ts'
import type { NodeKeys } from './node-keys.ts'
import type { Trust } from './trust.ts'

export interface NodeCertificatesOptions {
  readonly stateDirectory: string
  readonly identity: NodeIdentity
  readonly trust: Pick<Trust, 'clusterKeys' | 'chain' | 'table'>
  readonly nodeKeys: NodeKeys
  /** Of this node while it is a manager. */
  readonly machine: () => ManagerMachine | undefined
  /** A session that is opened anew brings a new certificate. */
  readonly renewSession: () => void
  readonly clock: Pick<Clock, 'nowMs' | 'after'>
  readonly log: Log
}

/** Until a manager is asked again for a certificate of the cluster's new key. */
const retryMs = 1_000

export class NodeCertificates {
  readonly #options: NodeCertificatesOptions
  #identity: NodeIdentity
  #cancelRetry: (() => void) | undefined

  constructor(options: NodeCertificatesOptions) {
    this.#options = options
    this.#identity = options.identity
  }

  get identity(): NodeIdentity {
    return this.#identity
  }

  /** Another identity counts once it is on the disk. Throws disk-full. */
  async setIdentity(identity: NodeIdentity): Promise<void> {
    await saveIdentity(this.#options.stateDirectory, identity)
    this.#identity = identity
  }

  /** The certificates in use. */
  get current(): KeyCertificates {
    const { certificate: worker, manager } = this.#identity
    return manager === undefined ? { worker } : { worker, manager: manager.certificate }
  }

  /** Other keys are in use from here on: the certificates say which. */
  async replace({ worker, manager }: Partial<KeyCertificates>): Promise<void> {
    const { manager: before, ...rest } = this.#identity
    const next = {
      ...rest,
      certificate: worker ?? rest.certificate,
      ...(before === undefined
        ? {}
        : { manager: { ...before, certificate: manager ?? before.certificate } }),
    }
    // A manager signs for itself, as of the table that has its key: who is behind that lets it in.
    await this.setIdentity({ ...next, ...this.#signOwn(next.clusterKey, next) })
  }

  /** The cluster's key that the worker's certificate is signed with. */
  signer(): Uint8Array {
    const { certificate, clusterKey } = this.#identity
    const keys = this.#options.trust.clusterKeys()
    return keys.find((key) => isSignedBy(certificate, [key])) ?? clusterKey
  }

  /** The cluster's key may be another: it is written down, and new certificates are asked for. */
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

  /** What a session has brought; a manager that does not know the new key yet brings nothing. */
  async takeCertificate(certificate: Uint8Array | undefined): Promise<void> {
    const { machine, nodeKeys, renewSession, clock } = this.#options
    const { clusterKey } = this.#identity
    if (machine() !== undefined || isEqual(this.signer(), clusterKey)) return
    const key = nodeKeys.keysFor(this.#identity.certificate).publicKey
    const isOurs = certificate !== undefined && isEqual(keyInCertificate(certificate), key)
    if (isOurs && isSignedBy(certificate, [clusterKey])) {
      await this.setIdentity({ ...this.#identity, certificate })
      renewSession()
      return
    }
    this.#cancelRetry?.()
    this.#cancelRetry = clock.after(retryMs, renewSession)
  }

  close(): void {
    this.#cancelRetry?.()
  }

  /** False for who is no manager, or has not read of that key in its log. */
  #canSign(clusterKey: Uint8Array, { manager }: NodeIdentity): boolean {
    const cluster = this.#options.machine()?.view.cluster()
    return (
      manager !== undefined && cluster !== undefined && isEqual(cluster.key.publicKey, clusterKey)
    )
  }

  /** New certificates for both keys; undefined for who cannot sign. */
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

// Connects a node to agent/volume, which copies, moves and backs up volumes. That code is loaded
// only when the node gets an order or has records from an earlier run.

import { existsSync } from 'node:fs'
import { join } from 'node:path'
import type { NodeId, VolumeGroupId } from '../../core/base/id.ts'
import type { StorageOrders } from '../../core/object/storage/storage-order.ts'
import type { Executor } from '../containers/executor.ts'
import type { Handlers } from '../manager/handler-table.ts'
import type { Progress, VolumeAccess } from '../volume/contracts.ts'
import { roundKind } from '../volume/copies/round-header.ts'
import type { VolumeCopies } from '../volume/copies/volume-copies.ts'
import type { ReportSender } from '../volume/report-sender.ts'
import type { NodeOptions } from './node-options.ts'
import type { PeerServices } from './peer-services.ts'

export interface NodeStorageParts {
  readonly ownId: NodeId
  readonly services: Pick<PeerServices, 'streams' | 'storageReports'>
  readonly executor: Executor
}

/** The components that copies and backups share. */
interface Shared {
  readonly access: VolumeAccess
  readonly reports: ReportSender
}

export class NodeStorage {
  readonly #options: NodeOptions
  readonly #parts: NodeStorageParts
  readonly #recordsPath: string
  #shared: Promise<Shared> | undefined
  #copies: Promise<VolumeCopies> | undefined
  #loadedCopies: VolumeCopies | undefined
  #isClosed = false

  constructor(options: NodeOptions, parts: NodeStorageParts) {
    this.#options = options
    this.#parts = parts
    this.#recordsPath = join(options.stateDirectory, 'worker', 'volume-groups.json')
  }

  get handlers(): Handlers {
    return {
      streams: {
        [roundKind]: {
          from: ['manager', 'worker'],
          handle: async (peer, stream) => (await this.#loadCopies()).serve(peer, stream),
        },
      },
    }
  }

  /** Applies all orders of this node. Restored orders were read from the disk and may be outdated. */
  assign(orders: StorageOrders, from: { readonly isRestored: boolean }): void {
    if (this.#isClosed) return
    if (orders.groups.length > 0 || this.#hasCopies()) {
      this.#loadCopies()
        .then((copies) => copies.assign(orders.groups, from))
        .catch(this.#options.onFatal)
    }
  }

  /** Returns the progress of the round that this node is sending to another node, if any. */
  progress(id: VolumeGroupId, toNodeId: NodeId): Progress | undefined {
    return this.#loadedCopies?.progress(id, toNodeId)
  }

  /** Ends all jobs, so that paused containers continue. */
  async close(): Promise<void> {
    this.#isClosed = true
    const [copies, shared] = await Promise.all([this.#copies, this.#shared])
    await copies?.close()
    shared?.reports.close()
  }

  /** Turns all copies into ordinary volumes, because the node is leaving the cluster. */
  async release(): Promise<void> {
    await this.close()
    if (this.#hasCopies()) await (await this.#loadCopies()).release()
  }

  #hasCopies(): boolean {
    return this.#copies !== undefined || existsSync(this.#recordsPath)
  }

  #loadShared(): Promise<Shared> {
    const { clock } = this.#options
    const { executor, services } = this.#parts
    this.#shared ??= Promise.all([
      import('../volume/access/volume-access.ts'),
      import('../volume/report-sender.ts'),
    ]).then(([{ openVolumeAccess }, { ReportSender }]) => ({
      access: openVolumeAccess({ executor, clock }),
      reports: new ReportSender(services.storageReports.submit, clock),
    }))
    return this.#shared
  }

  #loadCopies(): Promise<VolumeCopies> {
    const { stateDirectory, damages, clock, log } = this.#options
    this.#copies ??= Promise.all([
      import('../volume/copies/volume-copies.ts'),
      this.#loadShared(),
    ]).then(([{ VolumeCopies }, { access, reports }]) => {
      this.#loadedCopies = new VolumeCopies({
        ownId: this.#parts.ownId,
        streams: this.#parts.services.streams,
        recordsPath: this.#recordsPath,
        directory: join(stateDirectory, 'worker', 'volume-rounds'),
        access,
        reports,
        damages,
        clock,
        log,
      })
      return this.#loadedCopies
    })
    return this.#copies
  }
}

// Connects a node to agent/volume, which copies, moves and backs up volumes. That code is loaded
// only when the node gets an order or has records from an earlier run.

import { join } from 'node:path'
import { CodedError, reasonOf } from '../../core/base/error.ts'
import type { NodeId, VolumeGroupId } from '../../core/base/id.ts'
import type { DataAction } from '../../core/object/volume/data-report.ts'
import { decideDestruction } from '../../core/object/volume/destruction.ts'
import { noOrders, type StorageOrders } from '../../core/object/volume/storage-order.ts'
import type { NodeHoldings } from '../../core/status/volume/node-holdings.ts'
import { withDeadline, within } from '../../net/base/abort.ts'
import { Feature, type FeatureScope } from '../base/feature.ts'
import { existsSync } from '../base/startup-files.ts'
import type { Executor } from '../containers/executor.ts'
import type { Handlers } from '../manager/handler-table.ts'
import { realDisk } from '../storage/disk.ts'
import { DurableFiles } from '../storage/durable-files.ts'
import type { BackupClient, BackupRequest } from '../volume/backups/messages.ts'
import type { NodeBackups } from '../volume/backups/node-backups.ts'
import { backupKind, directoryKind } from '../volume/backups/stream-kinds.ts'
import type { Progress, VolumeAccess } from '../volume/contracts.ts'
import { checkKind, roundKind } from '../volume/copies/round-header.ts'
import type { VolumeCopies } from '../volume/copies/volume-copies.ts'
import type { ReportSender } from '../volume/report-sender.ts'
import type { BackupDirectories } from '../volume/stores/directory-streams.ts'
import type { NodeOptions } from './node-options.ts'
import type { PeerServices } from './peer-services.ts'

export interface NodeStorageParts {
  readonly ownId: NodeId
  readonly clusterId: string
  readonly services: Pick<PeerServices, 'streams' | 'storageReports' | 'holdings' | 'isManager'>
  readonly executor: Executor
  readonly isLeaseOver: () => boolean
}

/** The components that copies and backups share. */
interface Shared {
  readonly access: VolumeAccess
  readonly reports: ReportSender
}

/** The last rounds may delay a shutdown by this long, and their report by a few seconds more. */
const finalRoundsMsMax = 120_000
const finalReportMsMax = 3_000

const backupStream = () => import('../volume/backups/backup-stream.ts')

export class NodeStorage {
  readonly #options: NodeOptions
  readonly #parts: NodeStorageParts
  readonly #recordsPath: string
  readonly #stagingPath: string
  readonly #hadRecords: boolean
  #shared: Promise<Shared> | undefined
  readonly #copies: Feature<VolumeCopies>
  #directories: Promise<BackupDirectories> | undefined
  readonly #backups: Feature<NodeBackups>
  #orders = noOrders
  #from = { isRestored: true }

  constructor(options: NodeOptions, parts: NodeStorageParts) {
    this.#options = options
    this.#parts = parts
    this.#recordsPath = join(options.stateDirectory, 'worker', 'volume-groups.json')
    this.#stagingPath = join(options.stateDirectory, 'worker', 'volume-restore.json')
    const { clock, bugs } = options
    // Closing either feature lets the containers that it has paused continue.
    this.#copies = new Feature({
      subject: 'the volume copies',
      clock,
      bugs,
      open: (scope) => this.#openCopies(scope),
      close: (copies) => copies.close(),
      resume: (copies) => copies.assign(this.#orders.groups, this.#from),
    })
    this.#backups = new Feature({
      subject: 'the volume backups',
      clock,
      bugs,
      open: (scope) => this.#openBackups(scope),
      close: (backups) => backups.close(),
      resume: this.#assignBackups,
    })
    this.#hadRecords = existsSync(this.#recordsPath)
    if (existsSync(this.#stagingPath)) this.#backups.tell(this.#assignBackups)
  }

  get handlers(): Handlers {
    return {
      streams: {
        [roundKind]: {
          from: ['manager', 'worker'],
          handle: async (peer, stream) => (await this.#copies.load()).serve(peer, stream),
        },
        [checkKind]: {
          from: ['manager', 'worker'],
          handle: async (_peer, stream) => (await this.#copies.load()).answerCheck(stream),
        },
        [directoryKind]: {
          from: ['manager', 'worker'],
          handle: async (peer, stream) => (await this.directories()).serve(peer, stream),
        },
        [backupKind]: {
          from: ['manager'],
          handle: async (_peer, stream) =>
            (await backupStream()).serveManager(stream, await this.#backups.load()),
        },
      },
    }
  }

  /** Applies all orders of this node. Restored orders were read from the disk and may be outdated. */
  assign(orders: StorageOrders, from: { readonly isRestored: boolean }): void {
    this.#orders = orders
    this.#from = from
    this.#parts.executor.volumes.data.follow(orders.groups, this.#parts.ownId)
    const hasBackups = orders.groups.some((each) => 'backups' in each && each.backups.length > 0)
    if (hasBackups || this.#backups.isUsed) this.#backups.tell(this.#assignBackups)
    if (orders.groups.length > 0 || this.#hasCopies()) {
      this.#copies.tell((copies) => copies.assign(orders.groups, from))
    }
  }

  /** Returns the progress of the round that this node is sending to another node, if any. */
  progress(id: VolumeGroupId, toNodeId: NodeId): Progress | undefined {
    return this.#copies.ifOpen((copies) => copies.progress(id, toNodeId))
  }

  /** On a manager, lets any node carry out a request about a volume's backups. */
  async runBackupRequest(id: NodeId, request: BackupRequest, client: BackupClient): Promise<void> {
    const { ownId, services } = this.#parts
    const { askNode, withRepositories } = await backupStream()
    const node = { id, isManager: services.isManager(id), streams: services.streams }
    const work = async (): Promise<void> =>
      id === ownId
        ? (await this.#backups.load()).serve(request, client)
        : askNode(node, request, client)
    await withRepositories(
      { directories: await this.directories(), userId: id },
      request,
      work,
      client.signal,
    )
  }

  /** Accepts the files in the place of lost data, or deletes data that was set aside. */
  async settleData(action: DataAction, name: string, signal: AbortSignal): Promise<void> {
    const { access } = await this.#loadShared()
    if (action === 'accept') {
      await access.accept(name, signal)
      this.#updateCopies(name)
    } else if ((await access.inspect(name, signal)) === 'foreign') {
      throw new CodedError(
        'failed-precondition',
        `${name} cannot be deleted, because it was replaced or its disk is not mounted`,
      )
    } else await access.remove(name, decideDestruction({ type: 'user-request' }), signal)
  }

  holdings(): Promise<NodeHoldings | undefined> {
    return this.#parts.services.holdings.ask()
  }

  /** Returns the access to backup directories on other nodes. */
  directories(): Promise<BackupDirectories> {
    const { ownId, services } = this.#parts
    this.#directories ??= import('../volume/stores/directory-streams.ts').then(
      ({ BackupDirectories }) =>
        new BackupDirectories({
          ownId,
          streams: services.streams,
          spoolDirectory: join(this.#options.stateDirectory, 'worker', 'volume-spool'),
          orders: () => this.#orders,
          isManager: (id) => services.isManager(id),
        }),
    )
    return this.#directories
  }

  /** Ends all jobs, so that paused containers continue. */
  async close(): Promise<void> {
    await Promise.all([this.#copies.close(), this.#backups.close()])
    await this.#shared?.then(({ reports }) => reports.close())
  }

  /** Sends the last changes to the copies. Call this after `close`, when the tasks have stopped. Never throws. */
  async sendFinalRounds(signal: AbortSignal): Promise<void> {
    const { clock, log } = this.#options
    const { groups } = this.#orders
    if (!groups.some((order) => order.type === 'primary' && order.copyIds.length > 0)) return
    const reason = new CodedError('timeout', 'the node had to stop before the update was complete')
    try {
      const copies = await this.#openCopies(this.#options)
      const reports = await withDeadline({ clock, timeoutMs: finalRoundsMsMax, reason }, (late) =>
        copies.sendFinalRounds(groups, AbortSignal.any([signal, late])),
      )
      const { submit } = this.#parts.services.storageReports
      await within({ clock, timeoutMs: finalReportMsMax }, submit(reports))
    } catch (error) {
      log('warn', 'volume.round-not-reported', { reason: reasonOf(error) })
    }
  }

  /** Turns all copies into ordinary volumes, because the node is leaving the cluster. */
  async release(): Promise<void> {
    await this.close()
    this.#parts.executor.volumes.data.follow([], this.#parts.ownId)
    if (this.#hasCopies()) await (await this.#openCopies(this.#options)).release()
  }

  readonly #updateCopies = (changed: string): void =>
    this.#copies.ifOpen((copies) => copies.assign(this.#orders.groups, this.#from, changed))

  readonly #assignBackups = (backups: NodeBackups): void =>
    backups.assign(this.#orders.groups, this.#from)

  #hasCopies(): boolean {
    return this.#copies.isUsed || this.#hadRecords
  }

  #loadShared(): Promise<Shared> {
    const { clock } = this.#options
    const { ownId, executor, services } = this.#parts
    this.#shared ??= Promise.all([
      import('../volume/access/volume-access.ts'),
      import('../volume/report-sender.ts'),
    ]).then(([{ openVolumeAccess }, { ReportSender }]) => ({
      access: openVolumeAccess({ ownId, executor, clock }),
      reports: new ReportSender(services.storageReports.submit, clock),
    }))
    return this.#shared
  }

  async #openFiles(paths: readonly string[]): Promise<DurableFiles> {
    const { damages, log } = this.#options
    const files = new DurableFiles({ disk: realDisk, damages, log })
    await files.preload(paths)
    return files
  }

  async #openBackups({ clock }: FeatureScope): Promise<NodeBackups> {
    const { stateDirectory, socketPath, log } = this.#options
    const [{ NodeBackups }, { access, reports }, directories] = await Promise.all([
      import('../volume/backups/node-backups.ts'),
      this.#loadShared(),
      this.directories(),
    ])
    const repositoriesPath = join(stateDirectory, 'worker', 'volume-repositories.json')
    const schedulePath = join(stateDirectory, 'worker', 'volume-backups.json')
    const backups = new NodeBackups({
      files: await this.#openFiles([repositoriesPath, schedulePath, this.#stagingPath]),
      ownId: this.#parts.ownId,
      clusterId: this.#parts.clusterId,
      repositoriesPath,
      schedulePath,
      isLeaseOver: this.#parts.isLeaseOver,
      updateCopies: this.#updateCopies,
      stagingPath: this.#stagingPath,
      spool: join(stateDirectory, 'worker', 'volume-spool'),
      cacheDirectory: join(stateDirectory, 'worker', 'backup-cache'),
      access,
      reports,
      directories,
      socketPath,
      clock,
      log,
    })
    this.#assignBackups(backups)
    return backups
  }

  async #openCopies({ clock }: Pick<FeatureScope, 'clock'>): Promise<VolumeCopies> {
    const { stateDirectory, log, bugs } = this.#options
    const [{ VolumeCopies }, { access, reports }] = await Promise.all([
      import('../volume/copies/volume-copies.ts'),
      this.#loadShared(),
    ])
    return new VolumeCopies({
      files: await this.#openFiles([this.#recordsPath]),
      ownId: this.#parts.ownId,
      streams: this.#parts.services.streams,
      recordsPath: this.#recordsPath,
      directory: join(stateDirectory, 'worker', 'volume-rounds'),
      access,
      reports,
      clock,
      log,
      bugs,
    })
  }
}

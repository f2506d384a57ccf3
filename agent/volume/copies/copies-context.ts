// Defines what the runs of all orders on a node share.

import type { Bugs } from '../../../core/base/bugs.ts'
import type { NodeId, VolumeGroupId } from '../../../core/base/id.ts'
import type { Log } from '../../../core/base/log-record.ts'
import type { Semaphore } from '../../../net/base/semaphore.ts'
import type { Clock } from '../../base/clock.ts'
import type { NodeStreams } from '../../peers/node-streams.ts'
import type { DurableFiles } from '../../storage/durable-files.ts'
import type { VolumeAccess } from '../contracts.ts'
import type { ReportSender } from '../report-sender.ts'
import type { VolumeRecords } from './volume-records.ts'

export interface CopiesOptions {
  readonly ownId: NodeId
  readonly recordsPath: string
  /** Holds a subdirectory for each group, with the indexes and journals of its rounds. */
  readonly directory: string
  readonly access: VolumeAccess
  readonly streams: Pick<NodeStreams, 'open'>
  readonly reports: ReportSender
  readonly files: DurableFiles
  readonly clock: Clock
  readonly log: Log
  readonly bugs: Bugs
}

export interface CopiesContext extends CopiesOptions {
  readonly records: VolumeRecords
  /** When the latest round of each copy began. The managers learn of rounds up to a minute late. */
  readonly roundsAtMs: Map<VolumeGroupId, number>
  /** Each queue sends one round at a time. Moves do not wait for routine rounds. */
  readonly queues: Readonly<Record<'copies' | 'moves' | 'checks' | 'regroups', Semaphore>>
}

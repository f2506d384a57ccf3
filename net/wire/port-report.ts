// A node's report on its published ports, as JSON on a stream. It is checked field by field: a faulty node must not
// keep the figures of all others from whoever asks for them.

import { defined } from '../../core/base/defined.ts'
import { CodedError } from '../../core/base/error.ts'
import type { TaskId } from '../../core/base/id.ts'
import { limits } from '../../core/base/limits.ts'
import { shownText } from '../../core/base/text.ts'
import type { BackendReport, PortReport, PortTotals } from '../../core/object/port-report.ts'
import {
  type Fields,
  readCount,
  readFields,
  readFlag,
  readId,
  readList,
  readOptional,
  readShown,
  readWord,
} from './check.ts'

const textMax = 256
const sentenceMax = 1_024
/** Reasons why a task does not see its clients: we know of five. */
const reasonsMax = 32
const portBounds = { min: 0, max: limits.portMax }

/** The reports of a node. Throws bad-request with the name of the field that is wrong. */
export function readPortReports(text: string): readonly PortReport[] {
  return readList({ reports: parseJson(text) }, 'reports', {
    max: limits.portsMax,
    item: readReport,
  })
}

function parseJson(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch (error) {
    throw new CodedError('bad-request', 'the reports of ports are no JSON', { cause: error })
  }
}

function readReport(value: unknown): PortReport {
  const fields = readFields(value, 'report')
  const reason = readOptional(fields, 'reason', () => readShown(fields, 'reason', sentenceMax))
  const connections = readOptional(fields, 'connections', () => readCount(fields, 'connections'))
  const refused = readOptional(fields, 'refused', () => readCount(fields, 'refused'))
  return {
    port: readCount(fields, 'port', portBounds),
    protocol: readWord(fields, 'protocol', ['tcp', 'udp', 'sctp']),
    serviceName: readShown(fields, 'serviceName', textMax),
    state: readWord(fields, 'state', ['starting', 'listening', 'failed']),
    ...defined({ reason, connections, refused }),
    totals: readTotals(readFields(fields['totals'], 'totals')),
    backends: readList(fields, 'backends', { max: limits.replicasMax, item: readBackend }),
  }
}

function readTotals(fields: Fields): PortTotals {
  return {
    connections: readCount(fields, 'connections'),
    carried: readCount(fields, 'carried'),
    bytesIn: readCount(fields, 'bytesIn'),
    bytesOut: readCount(fields, 'bytesOut'),
    servedBytesIn: readCount(fields, 'servedBytesIn'),
    servedBytesOut: readCount(fields, 'servedBytesOut'),
    failures: readCount(fields, 'failures'),
    retries: readCount(fields, 'retries'),
  }
}

function readBackend(value: unknown): BackendReport {
  const fields = readFields(value, 'backend')
  const hidden = readOptional(fields, 'hidden', () => readHidden(fields['hidden']))
  return {
    taskId: readId<TaskId>(fields, 'taskId'),
    place: readShown(fields, 'place', textMax),
    isHere: readFlag(fields, 'isHere'),
    connections: readCount(fields, 'connections'),
    connectionsTotal: readCount(fields, 'connectionsTotal'),
    carried: readCount(fields, 'carried'),
    bytesIn: readCount(fields, 'bytesIn'),
    bytesOut: readCount(fields, 'bytesOut'),
    failures: readCount(fields, 'failures'),
    ...defined({ hidden }),
    isLeaving: readFlag(fields, 'isLeaving'),
  }
}

function readHidden(value: unknown): Readonly<Record<string, number>> {
  const fields = readFields(value, 'hidden')
  const reasons = Object.keys(fields)
  if (reasons.length > reasonsMax) {
    const text = `field hidden has ${reasons.length} reasons, at most ${reasonsMax} are allowed`
    throw new CodedError('bad-request', text)
  }
  return Object.fromEntries(
    reasons.map((reason) => [shownText(reason, textMax), readCount(fields, reason)]),
  )
}

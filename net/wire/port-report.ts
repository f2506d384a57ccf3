// A node's reports on its published ports and on the ports of its tasks. Every field is validated, so that one faulty
// node cannot break the metrics of all the others.

import { formatIp, parseIp } from '../../core/base/address.ts'
import { CodedError } from '../../core/base/error.ts'
import { limits } from '../../core/base/limits.ts'
import { sanitizeText } from '../../core/base/text.ts'
import {
  type OpenSocket,
  type PortCheck,
  type PortFault,
  portCheckItemsMax,
  type UnansweredTask,
} from '../../core/object/port-check.ts'
import type { BackendReport, PortReport, PortTotals } from '../../core/object/port-report.ts'
import {
  count,
  flag,
  id,
  invalid,
  list,
  oneOf,
  optional,
  readFields,
  refine,
  type Shape,
  shown,
  struct,
} from './check.ts'

const textMax = 256
const sentenceMax = 1_024
/**
 * The maximum number of reasons in a report. Each reason explains why tasks cannot see the real IP
 * addresses of their clients. Skep currently defines five reasons.
 */
const reasonsMax = 32

const hiddenCount = count()

const hidden = refine(readFields, (fields) => {
  const entries = Object.entries(fields)
  if (entries.length > reasonsMax) {
    throw invalid('hidden', `has ${entries.length} reasons, at most ${reasonsMax} are allowed`)
  }
  return Object.fromEntries(
    entries.map(([reason, value]) => [sanitizeText(reason, textMax), hiddenCount(value, reason)]),
  )
})

const backend = struct<BackendReport>('backend', {
  taskId: id,
  place: shown(textMax),
  isHere: flag,
  connections: count(),
  connectionsTotal: count(),
  carried: count(),
  bytesIn: count(),
  bytesOut: count(),
  failures: count(),
  hidden: optional(hidden),
  isLeaving: flag,
})

export const readTotals = struct<PortTotals>('totals', {
  connections: count(),
  carried: count(),
  bytesIn: count(),
  bytesOut: count(),
  servedBytesIn: count(),
  servedBytesOut: count(),
  failures: count(),
  retries: count(),
})

export const reportShape: Shape<PortReport> = {
  port: count(0, limits.portMax),
  protocol: oneOf('tcp', 'udp', 'sctp'),
  hostAddress: optional(shown(textMax)),
  isAddressMissing: optional(flag),
  serviceName: shown(textMax),
  state: oneOf('starting', 'listening', 'failed'),
  reason: optional(shown(sentenceMax)),
  connections: optional(count()),
  refused: optional(count()),
  totals: readTotals,
  backends: list(backend, limits.replicasMax),
}

const port = count(0, limits.portMax)
const protocol = oneOf('tcp', 'udp')
const address = refine(shown(textMax), (text) => {
  const ip = parseIp(text)
  if (ip === undefined) throw invalid('address', `is ${text}, must be an IP address`)
  return formatIp(ip)
})

export const readPortCheck = struct<PortCheck>('portCheck', {
  faults: list(
    struct<PortFault>('fault', { port, protocol, isOpen: flag, isFailing: flag }),
    portCheckItemsMax,
  ),
  sockets: list(
    struct<OpenSocket>('socket', { port, protocol, address, isIp6Only: optional(flag) }),
    portCheckItemsMax,
  ),
  hasOpenedAny: flag,
})

export const unansweredTasks = list(
  struct<UnansweredTask>('task', { taskId: id, port, protocol: oneOf('http', 'https', 'h2c') }),
  portCheckItemsMax,
)

const report = struct<PortReport>('report', reportShape)

/** Parses a node's reports. Throws `bad-request` with the name of the invalid field. */
export function readPortReports(text: string): readonly PortReport[] {
  return list(report, limits.portsMax)(parseJson(text), 'reports')
}

function parseJson(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch (error) {
    throw new CodedError('bad-request', 'the port reports are not valid JSON', { cause: error })
  }
}

// Computes the connection rates of published ports from two readings of their counters.

import { withAddress } from '../../../core/object/service.ts'
import type { PortCounts, PortStats } from './protocol.ts'

export interface PortRates {
  /** The port and protocol, such as "80/tcp". */
  readonly port: string
  readonly perSecond: number
  /** The number of failed connections since the agents started. */
  readonly failures: number
  /**
   * Connections per second. `nodes` is keyed by the ID of the node that accepted the connections,
   * and `tasks` by the ID of the task that served them.
   */
  readonly nodes: ReadonlyMap<string, number>
  readonly tasks: ReadonlyMap<string, number>
}

export interface PortReading {
  readonly atMs: number
  readonly usage: PortStats
}

/**
 * Returns the rates between two readings. The rate is 0 for a node or task that is missing from the
 * first reading, and for a counter that was reset by an agent restart.
 */
export function portRatesOf(before: PortReading, after: PortReading): readonly PortRates[] {
  const seconds = Math.max(after.atMs - before.atMs, 1) / 1000
  const ratesOf = <Row extends PortCounts>(
    old: readonly Row[] = [],
    rows: readonly Row[],
    idOf: (row: Row) => string,
  ): Map<string, number> => {
    const counts = new Map(old.map((row) => [idOf(row), row.Connections]))
    return new Map(
      rows.map((row) => [
        idOf(row),
        Math.max(0, row.Connections - (counts.get(idOf(row)) ?? Infinity)) / seconds,
      ]),
    )
  }
  const nameOf = (port: PortStats['Ports'][number]): string =>
    `${withAddress(port.HostIp, port.PublishedPort)}/${port.Protocol}`
  return after.usage.Ports.map((port) => {
    const old = before.usage.Ports.find((each) => nameOf(each) === nameOf(port))
    const nodes = ratesOf(old?.Nodes, port.Nodes, ({ NodeID }) => NodeID)
    const tasks = ratesOf(old?.Tasks, port.Tasks, ({ ID }) => ID)
    const perSecond = [...nodes.values()].reduce((sum, rate) => sum + rate, 0)
    return { port: nameOf(port), perSecond, failures: port.Failures, nodes, tasks }
  })
}

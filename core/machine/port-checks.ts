// Judges the container ports to which published ports and domains lead, from samples that
// agent/worker/port-watch.ts takes. Each change of the result is a Raft entry, so the result holds
// no counters and no times.
//
// The proxy counts the failed connections that pass through it. The kernel forwards a port in host
// mode, so its failures are estimated from the counters of the container's network namespace, and
// so are those of UDP.

import { equal } from '../base/equal.ts'
import {
  type FailureSeries,
  isFailing,
  type SeriesRule,
  withFailure,
} from '../base/failure-series.ts'
import { minuteMs } from '../base/time.ts'
import { listeningPort, type MeshState } from '../dispatch/mesh.ts'
import {
  type ContainerPort,
  isReachable,
  isSamePort,
  type OpenSocket,
  type PortCheck,
  portCheckItemsMax,
  type RefusingTask,
} from '../object/port-check.ts'
import { soleListeningPort } from '../object/task.ts'
import { isServing, type TaskDriver } from './task-driver.ts'
import type { WatchedContainer } from './worker-events.ts'

export interface PortTarget extends ContainerPort {
  /** True if only the kernel counts the failures of some clients. */
  readonly isDirect: boolean
}

export interface CheckedContainer extends WatchedContainer {
  readonly addresses: readonly string[]
  readonly targets: readonly PortTarget[]
}

export interface PortSample {
  /** The time since the container has been watched. */
  readonly ageMs: number
  readonly sockets: readonly OpenSocket[]
  readonly refusing: readonly RefusingTask[]
  /** The kernel's estimates of the refused clients. Only an increase has a meaning. */
  readonly refused: Readonly<Record<ContainerPort['protocol'], number>>
}

interface TargetState extends PortTarget {
  readonly isOpen: boolean
  readonly hasOpened: boolean
  readonly series: FailureSeries | undefined
}

export interface PortState {
  readonly sample: PortSample
  readonly targets: readonly TargetState[]
  readonly hasListened: boolean
  readonly check: PortCheck | undefined
  /** The container's age when `check` last changed. */
  readonly changedMs: number
}

/** Programs get ports from here upwards for their own queries, which is not listening. */
const ephemeralPortMin = 32_768
/** A closed port beside a working one is often a spare, which scanners visit every few minutes. */
const spareRule: SeriesRule = { roundsMin: 6, gapMsMax: 75_000 }

/** Returns the container of a serving task with the ports to check, if there are any. */
export function checkedContainer(
  driver: TaskDriver,
  mesh: MeshState,
): CheckedContainer | undefined {
  const { task, started, status } = driver
  // A container without its own address shares the sockets of the host.
  if (started === undefined || started.addresses.length === 0 || !isServing(driver)) return
  const targets = new Map<string, PortTarget>()
  for (const routed of mesh.services.get(task.serviceId)?.routePorts ?? []) {
    const port = routed === listeningPort ? soleListeningPort(driver) : routed
    if (port !== undefined) targets.set(`${port}/tcp`, { port, protocol: 'tcp', isDirect: false })
  }
  for (const { targetPort: port, protocol, publishMode } of task.ports) {
    if (protocol === 'sctp') continue
    const key = `${port}/${protocol}`
    const isDirect = publishMode === 'host' || protocol === 'udp' || !!targets.get(key)?.isDirect
    targets.set(key, { port, protocol, isDirect })
  }
  if (targets.size === 0 && status.portCheck === undefined) return
  const { container, addresses } = started
  return { taskId: task.id, pid: container.pid, addresses, targets: [...targets.values()] }
}

export function checkPorts(
  before: PortState | undefined,
  container: Pick<CheckedContainer, 'addresses' | 'targets'>,
  sample: PortSample,
): PortState {
  const { ageMs } = sample
  const reachable = sample.sockets.filter((socket) => isReachable(socket, container.addresses))
  const open = new Set(reachable.map(keyOf))
  const earlier = new Map(before?.targets.map((target) => [keyOf(target), target]))
  const hasWorkingPort = container.targets.some((target) => open.has(keyOf(target)))
  const targets = container.targets.map((target): TargetState => {
    const [was, isOpen] = [earlier.get(keyOf(target)), open.has(keyOf(target))]
    const outcome = outcomeOf({ ...target, isOpen, wasOpen: was?.isOpen }, before?.sample, sample)
    const rule = hasWorkingPort && !isOpen ? spareRule : undefined
    const kept = outcome === 'works' ? undefined : was?.series
    const series = outcome === 'fails' ? withFailure(kept, ageMs, rule) : kept
    return { ...target, isOpen, hasOpened: isOpen || was?.hasOpened === true, series }
  })
  const numbers = new Set(targets.map(({ port }) => port))
  const sockets = sample.sockets.filter(
    ({ port, protocol }) => protocol === 'tcp' || port < ephemeralPortMin || numbers.has(port),
  )
  const hasListened = sockets.length > 0 || before?.hasListened === true
  const check = checkOf(targets, { sockets, hasListened, ageMs })
  const { check: reported, changedMs = 0 } = before ?? {}
  // A program may open and close sockets all the time, so such news is reported ever more rarely.
  const isMinor = equal(check?.faults, reported?.faults) && ageMs < 2 * changedMs
  const result =
    isMinor || equal(check, reported) ? { check: reported, changedMs } : { check, changedMs: ageMs }
  return { sample, targets, hasListened, ...result }
}

/** Returns the pause until the next sample. New failures at the proxy end the pause early. */
export function samplePauseMs({ sample: { ageMs }, targets }: PortState): number {
  const closed = targets.filter(({ isOpen }) => !isOpen)
  if (closed.length > 0 && ageMs < 15_000) return 1_000
  const isActive = ({ series }: TargetState): boolean =>
    isFailing(series, ageMs) || ageMs - (series?.lastMs ?? -Infinity) < minuteMs
  if (targets.some(isActive) || (closed.length > 0 && ageMs < 5 * minuteMs)) return 5_000
  if (closed.some(({ isDirect }) => isDirect)) return 15_000
  return closed.length > 0 || targets.some(({ isDirect }) => isDirect) ? minuteMs : Infinity
}

/** Returns what happened to a target's clients between two samples, or undefined if it is unknown. */
function outcomeOf(
  target: PortTarget & { readonly isOpen: boolean; readonly wasOpen: boolean | undefined },
  before: PortSample | undefined,
  sample: PortSample,
): 'works' | 'fails' | undefined {
  const { protocol, isOpen, wasOpen, isDirect } = target
  const countersIn = (each: PortSample | undefined): RefusingTask | undefined =>
    each?.refusing.find(({ port }) => isSamePort({ port, protocol: 'tcp' }, target))
  const [was, is] = [countersIn(before), countersIn(sample)]
  if (isOpen && (wasOpen !== true || is === undefined)) return 'works'
  if (is !== undefined && was !== undefined && is.connections > was.connections) return 'works'
  if (is !== undefined && is.failures !== was?.failures) return 'fails'
  if (isOpen || !isDirect || before === undefined) return undefined
  // The kernel also counts the attempts that the proxy has made on other ports.
  const isExplained = protocol === 'tcp' && !equal(before.refusing, sample.refusing)
  return !isExplained && sample.refused[protocol] > before.refused[protocol] ? 'fails' : undefined
}

/**
 * Without failing clients, a port is reported only if it has never been open and the program has
 * opened other sockets. A program that has not opened any is probably still starting.
 */
function checkOf(
  targets: readonly TargetState[],
  seen: Pick<PortSample, 'sockets' | 'ageMs'> & Pick<PortState, 'hasListened'>,
): PortCheck | undefined {
  const faults = targets
    .flatMap(({ port, protocol, isOpen, hasOpened, series }) => {
      const fault = { port, protocol, isOpen, isFailing: isFailing(series, seen.ageMs) }
      return fault.isFailing || (seen.hasListened && !hasOpened) ? fault : []
    })
    .sort((a, b) => Number(b.isFailing) - Number(a.isFailing))
    .slice(0, portCheckItemsMax)
  if (faults.length === 0) return undefined
  const rank = ({ port }: OpenSocket): number => (faults.some((it) => it.port === port) ? 0 : port)
  const distinct = new Map(seen.sockets.map((each) => [`${keyOf(each)} ${each.address}`, each]))
  const sockets = [...distinct]
    .sort(([aKey, a], [bKey, b]) => rank(a) - rank(b) || (aKey < bKey ? -1 : 1))
    .slice(0, portCheckItemsMax)
    .map(([, socket]) => socket)
  return { faults, sockets, hasOpenedAny: targets.some(({ hasOpened }) => hasOpened) }
}

function keyOf({ port, protocol }: ContainerPort): string {
  return `${port}/${protocol}`
}

// Computes what `agent swarm import` creates, and everything that prevents the import. Objects that
// already exist with the same settings are left out, so a second run completes an interrupted one.

import { defined } from '../base/defined.ts'
import { shellWord } from '../base/shell-word.ts'
import { isHostMode, isJob, portsConflict, type ServiceSpec } from '../object/service.ts'
import type { SwarmHold } from '../object/swarm-hold.ts'
import { isPeriodic } from '../schedule/restart-policy.ts'
import { portsOf } from '../spec/bound-ports.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import { isSameService, writtenSpec } from '../spec/same-service.ts'
import { startCommand, withoutStop, withStop } from '../spec/stopped.ts'
import { checkSupported } from '../spec/supported.ts'
import { validateService } from '../spec/validate-service.ts'
import { formatNames } from '../status/wording.ts'
import { check, type Findings, type ImportInput, type PlanContext } from './context.ts'
import { type Candidate, checkData, exclusiveResources, findHomes } from './data.ts'
import { type LabelStep, planNodes } from './nodes.ts'
import { type ObjectSteps, planObjects } from './objects.ts'
import { selectServices } from './selection.ts'
import { checkSettings } from './settings.ts'
import { isRunning, type SeenNode, type SeenService } from './snapshot.ts'

export interface ImportPlan extends ObjectSteps, Findings {
  readonly labels: readonly LabelStep[]
  /** All selected services, including those that an earlier run has created. */
  readonly services: readonly ServiceStep[]
}

export interface ServiceStep {
  readonly action: 'create' | 'start' | 'keep'
  readonly spec: ServiceSpec
  /** The running spec, with constraints that select the same nodes before their labels are copied. */
  readonly trial: ServiceSpec
  /** The services that Swarm must remove before this one starts. */
  readonly hold?: SwarmHold
}

export function planImport(input: ImportInput): ImportPlan {
  const findings: Findings = { obstacles: [], warnings: [], notes: [] }
  const { nodeOf, steps: labels } = planNodes(input, findings)
  const context: PlanContext = { ...input, ...findings, nodeOf }
  checkSettings(context)
  const selected = selectServices(context)
  const objects = planObjects(
    context,
    selected.map(({ spec }) => spec),
  )
  const candidates = selected.flatMap((service) => candidateOf(context, service) ?? [])
  const isAnyHeld = candidates.some(({ spec }) => exclusiveResources(context, spec).length > 0)
  const services = candidates.map((each) => planService(context, each, { selected, isAnyHeld }))
  if (services.some(({ hold }) => hold !== undefined)) checkWatcher(context)
  const obstacles = [...new Set(findings.obstacles)]
  return { ...findings, ...objects, obstacles, labels, services }
}

/** Translates a service, or returns undefined if Skep cannot accept it. */
function candidateOf(context: PlanContext, service: SeenService): Candidate | undefined {
  const { swarm, cluster, nodeOf, obstacles, warnings } = context
  const { name } = service.spec
  const before = obstacles.length
  if (service.fault !== undefined)
    obstacles.push(`Skep cannot read the service ${name}: ${service.fault}.`)
  else {
    check(context, `service ${name}`, () => validateService(service.spec))
    check(context, `service ${name}`, () => checkSupported(service.spec))
  }
  if (obstacles.length > before) return undefined
  if (/^(updating|rollback_started)$|paused$/.test(service.updateState)) {
    warnings.push(
      `The last update of ${name} has not finished in Swarm. Skep runs the newest settings, which may not work.`,
    )
  }
  const written = service.spec.task.placement?.constraints ?? []
  const constraints = parseConstraints(written).map(({ key, operator, value }, at) => {
    const node = key.toLowerCase() === 'node.id' ? nodeOf.get(value) : undefined
    if (node === undefined) return written[at] ?? ''
    warnings.push(
      `${name} refers to ${node.hostname} by its ID in Swarm. Before you deploy its file again, write node.hostname${operator}${node.hostname} there.`,
    )
    return `node.id${operator}${node.id}`
  })
  const spec = withAssignedPorts(withConstraints(service.spec, constraints), service)
  const labelled = new Map([...cluster.nodes, ...nodeOf.values()].map((node) => [node.id, node]))
  const matching = [...labelled.values()].filter((node) =>
    matchesNode(parseConstraints(constraints), node),
  )
  const allowed = matching.filter((node) => node.isReady && node.spec.availability === 'active')
  const own = swarm.tasks.filter(({ serviceId }) => serviceId === service.id)
  const tasks = [...Map.groupBy(own, ({ slot, nodeId }) => slot || nodeId).values()].flatMap(
    (slot) => slot.slice(0, 1),
  )
  if (allowed.length === 0 && tasks.some(isRunning)) {
    obstacles.push(
      `No active node of Skep satisfies the constraints of ${name} (${constraints.join(', ')}). Give the nodes the roles that they have in Swarm, with "agent node promote" or "agent node demote".`,
    )
  }
  return { spec, tasks, allowed, matching }
}

function planService(
  context: PlanContext,
  service: Candidate,
  {
    selected,
    isAnyHeld,
  }: { readonly selected: readonly SeenService[]; readonly isAnyHeld: boolean },
): ServiceStep {
  const { swarm, cluster, included, obstacles, notes } = context
  const { name, task } = service.spec
  checkData(context, service)
  const homes = findHomes(context, service)
  const isUsable = ({ id }: SeenNode): boolean =>
    (homes ?? service.allowed).some((node) => node.id === id)
  // Constraints cannot list alternatives, so several nodes are selected by excluding the others.
  const added =
    homes?.length === 1
      ? homes.map(({ hostname }) => `node.hostname==${hostname}`)
      : service.matching
          .filter(({ hostname }) => homes?.every((home) => home.hostname !== hostname))
          .map(({ hostname }) => `node.hostname!=${hostname}`)
          .sort()
  const running = withConstraints(service.spec, [...(task.placement?.constraints ?? []), ...added])
  const excluded = cluster.nodes.filter((node) => !isUsable(node))
  const trial = withConstraints(
    running,
    excluded.map(({ id }) => `node.id!=${id}`),
  )
  const existing = cluster.services.find(({ spec }) => spec.name === name)?.spec
  if (existing === undefined) checkPorts(context, running)
  else {
    const plain = (spec: ServiceSpec): ServiceSpec =>
      writtenSpec(withoutStop(spec), () => undefined)
    const isSame = (a: ServiceSpec, b: ServiceSpec): boolean => isSameService(plain(a), plain(b))
    if (!isSame(existing, running)) {
      const what = isSame(withConstraints(existing, []), withConstraints(running, []))
        ? 'needs other placement constraints, because its nodes or its constraints have changed'
        : 'has other settings in Skep than in Swarm'
      obstacles.push(
        `The service ${name} ${what}. To replace it, run "agent service rm ${name}", which keeps its volumes, and import again.`,
      )
    }
  }
  if (included.includes(name))
    return { action: existing ? 'start' : 'create', spec: running, trial }
  const action = existing ? 'keep' : 'create'
  const { condition = 'any', maxAttempts = 0 } = task.restart ?? {}
  const isFinished =
    condition !== 'any' &&
    service.tasks.length > 0 &&
    !service.tasks.some(isRunning) &&
    service.tasks.every(({ state }) => state === 'complete' || condition === 'none')
  const isOver = isJob(running.mode) || isFinished
  const resources = exclusiveResources(context, running)
  // A job must not run in both clusters. Limited restarts could run out while a database waits.
  const mayBeJob = condition === 'none' || isPeriodic(task.restart?.delayNs)
  if (!isOver && resources.length === 0 && !mayBeJob && !(maxAttempts > 0 && isAnyHeld))
    return { action, spec: running, trial }
  // A service that stays in Swarm may share a directory, as it does today, and must not block this one.
  const services = selected
    .filter(
      ({ spec }) =>
        spec.name === name ||
        exclusiveResources(context, spec).some((each) => resources.includes(each)),
    )
    .map(({ id, spec }) => ({ name: spec.name, id }))
  const spec = isOver ? withStop(running) : running
  if (existing === undefined) {
    notes.push(
      spec === running
        ? `${name} starts when Swarm has removed ${formatNames(services.map((each) => each.name))}.`
        : `${name} is imported stopped, because it is a job that would run again. To run it, use "${startCommand(spec)}".`,
    )
  }
  return { action, spec, trial, hold: { swarmId: swarm.clusterId, services } }
}

/** Only a manager of both clusters can see that Swarm has removed a service. */
function checkWatcher({ swarm, nodeOf, obstacles }: PlanContext): void {
  const managers = swarm.nodes.filter(({ spec, isReady }) => isReady && spec.role === 'manager')
  if (managers.some(({ id }) => nodeOf.get(id)?.spec.role === 'manager')) return
  obstacles.push(
    `No manager of the Swarm is a manager of Skep, so Skep could not see when its services may start. Run "agent node promote ${shellWord(managers[0]?.hostname ?? 'NODE')}".`,
  )
}

function checkPorts({ cluster, obstacles }: PlanContext, spec: ServiceSpec): void {
  for (const { spec: other } of cluster.services) {
    const port = portsOf(spec).find((one) =>
      portsOf(other).some(
        (each) => portsConflict(one, each) && !(isHostMode(one) && isHostMode(each)),
      ),
    )
    if (port === undefined) continue
    obstacles.push(
      `${spec.name} publishes port ${port.publishedPort}/${port.protocol}, which Skep's service ${other.name} already uses. Change the port of one of them.`,
    )
  }
}

function withConstraints(spec: ServiceSpec, constraints: readonly string[]): ServiceSpec {
  return { ...spec, task: { ...spec.task, placement: { ...spec.task.placement, constraints } } }
}

/** Keeps the numbers that Swarm has chosen for published ports, because clients know them. */
function withAssignedPorts(spec: ServiceSpec, { ports: assigned }: SeenService): ServiceSpec {
  if (spec.endpoint === undefined) return spec
  const written = new Set(spec.endpoint.ports.map(({ publishedPort }) => publishedPort))
  const free = assigned.filter(({ publishedPort }) => !written.has(publishedPort))
  const ports = spec.endpoint.ports.map((port) => {
    const at = free.findIndex(
      ({ targetPort, protocol }) => targetPort === port.targetPort && protocol === port.protocol,
    )
    if (port.publishedPort || at < 0) return port
    return { ...port, ...defined({ publishedPort: free.splice(at, 1)[0]?.publishedPort }) }
  })
  return { ...spec, endpoint: { ...spec.endpoint, ports } }
}

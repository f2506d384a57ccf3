// Completes what a stack's files ask for to the content of a revision. The revision also has the
// services that the deployment leaves running, and the protections that were added by hand.

import { defined } from '../base/defined.ts'
import { indexBy, setOf } from '../base/maps.ts'
import { ignoredRestartText, restartAfterLabel } from '../object/dependency.ts'
import { formatRoute, hostRoutesOf } from '../object/domains/host-labels.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { isOneOff } from '../object/one-off.ts'
import {
  isHostMode,
  type PortConfig,
  portKey,
  portsConflict,
  type ServiceSpec,
} from '../object/service.ts'
import { belongsTo } from '../object/stack.ts'
import type { RevisionOrigin, RevisionService, StackContent } from '../object/stack-revision.ts'
import { isWithin } from '../object/volume/task-storage.ts'
import { describeVolume } from '../object/volume/volume.ts'
import { portsOf } from '../spec/bound-ports.ts'
import {
  lostHostnameWarnings,
  withDefaultHostname,
  withInheritedHostname,
} from '../spec/default-hostname.ts'
import { objectLabelWarnings, predictLabelWarnings } from '../spec/ignored-labels.ts'
import { withRunningSettings } from '../spec/lifted-labels.ts'
import { withoutProtections, withProtections } from '../spec/protections.ts'
import {
  allHeldData,
  gainedData,
  isSameProgram,
  projectConflict,
  projectSources,
  sharingAdvice,
  writtenData,
} from '../spec/writers.ts'
import { familyOf, secretsOfLabels } from './files.ts'
import { keptText, type PlanOptions, planStack, withLogin } from './plan.ts'
import type { RunningService, StackState } from './state.ts'
import type { PlanRefusal, StackPlan } from './steps.ts'
import { predecessorsIn } from './succession.ts'

/** The resolved files of a stack. */
export interface StackRequest extends StackContent {
  readonly isPruning: boolean
  /** The services of profiles that are not enabled. They are never pruned. */
  readonly spared: readonly string[]
  /** The machine and the directory of the project. */
  readonly machine: string
  readonly directory: string
  /** True if the stack's name is only the name of its directory, which other projects may share. */
  readonly isNameImplied: boolean
  readonly warnings: readonly string[]
}

/** What the stack's history says about its earlier files. */
export interface EarlierFiles {
  /** The services of the current revision, and then those of a later revision that was undone. */
  readonly services: readonly RevisionService[]
  readonly origin?: RevisionOrigin
}

export interface DeploymentPlan extends StackPlan {
  readonly content: StackContent
  /** The names of the services that --prune would remove. */
  readonly orphans: readonly string[]
}

export function planDeployment(
  state: StackState,
  request: StackRequest,
  options: PlanOptions & { readonly earlier: EarlierFiles },
): DeploymentPlan {
  const listed = new Map(request.services.map(({ spec }) => [spec.name, spec]))
  const absent = [...state.services.values()].filter(({ spec }) => !listed.has(spec.name))
  const isSpared = ({ spec }: RunningService): boolean => setOf(request.spared).has(spec.name)
  const orphans = request.isPruning ? [] : absent.filter((each) => !isSpared(each))
  const unlisted = [...absent.filter(isSpared), ...orphans]
  const declaredOf = declarations(options.earlier)
  const staying = unlisted.map(({ spec }) => [spec.name, spec] as const)
  const findPredecessors = predecessorsIn(state, new Map([...listed, ...staying]))
  const services = request.services.map((sent) => {
    const service = { ...sent, spec: completeSpec(state, sent.spec) }
    const spec = findPredecessors(service.spec).reduce(
      (target, [kind, running]) =>
        withProtections(target, running, { kinds: [kind], declared: declaredOf(running) }),
      service.spec,
    )
    const kept = spec === service.spec ? service : { ...service, spec, declared: service.spec }
    return withLogin(kept, state.services.get(spec.name), options.intent)
  })
  const others = unlisted.map(
    (each) => ({ ...recorded(each, declaredOf), isUnlisted: true }) as const,
  )
  const content = {
    services: [...services, ...others],
    // The content of a commit is compared with that of earlier commits, which lack these objects.
    ...withObjectsOf(options.intent === 'commit' ? [] : absent.filter(isSpared), state, request),
  }
  const plan = planStack(state, content, options)
  const names = orphans.map(({ spec }) => spec.name)
  const around = { state, request, orphans: claimsOf(orphans), origin: options.earlier.origin }
  return {
    content,
    orphans: names,
    steps: plan.steps,
    warnings: [
      ...orphanWarnings(names),
      ...services.flatMap(keptWarnings),
      ...services.flatMap(({ spec }) =>
        lostHostnameWarnings(spec, state.services.get(spec.name)?.spec),
      ),
      ...request.services.flatMap(({ spec }) =>
        spec.labels[restartAfterLabel] && !state.hasComposeLifecycle
          ? ignoredRestartText(spec.name)
          : [],
      ),
      ...plan.warnings,
      // These do not depend on a step, so that they last for as long as the files have the label.
      ...services.flatMap(({ spec }) => predictLabelWarnings(spec)),
      ...request.networks.flatMap((spec) => objectLabelWarnings('network', spec)),
      ...request.files.flatMap((file) => objectLabelWarnings(file.kind, file)),
    ],
    // The remedies for single services would mislead if the whole stack is refused.
    refusals:
      plan.refusals.length > 0
        ? plan.refusals
        : services.flatMap(({ spec }) => refusalsOf(spec, around)),
  }
}

/** Adapts the spec from a file to the running service and to the versions of the managers. */
function completeSpec(state: StackState, sent: ServiceSpec): ServiceSpec {
  const running = state.services.get(sent.name)?.spec
  const spec = withRunningSettings(sent, running)
  if (state.hasComposeLifecycle) return withDefaultHostname(spec, running)
  const { [restartAfterLabel]: _ignored, ...labels } = spec.labels
  return withInheritedHostname({ ...spec, labels }, running)
}

/** Adds the present networks and domain secrets of the spared services, which a rollback must restore. */
function withObjectsOf(
  spared: readonly RunningService[],
  state: StackState,
  { networks, files }: StackRequest,
): Pick<StackContent, 'networks' | 'files'> {
  const used = new Set<string>(
    spared.flatMap(({ spec }) => spec.task.networks.map(({ target }) => target)),
  )
  for (const { name } of networks) used.delete(name)
  const families = new Set(files.map(familyOf))
  return {
    networks: [
      ...networks,
      ...state.networks.flatMap(({ spec }) => (used.has(spec.name) ? spec : [])),
    ],
    files: [
      ...files,
      ...secretsOfLabels(state, spared).filter((file) => !families.has(familyOf(file))),
    ],
  }
}

/** Returns a function that removes the protections that no earlier file has mentioned from a spec. */
export function declarations({ services }: EarlierFiles): (running: ServiceSpec) => ServiceSpec {
  const byName = Map.groupBy(services, ({ spec }) => spec.name)
  return (running) => {
    const earlier = (byName.get(running.name) ?? []).map(({ spec, declared = spec }) => declared)
    return withoutProtections(running, (label) => !earlier.some(({ labels }) => labels[label]))
  }
}

/** Returns a running service as a revision stores it. */
export function recorded(
  { spec, imageId, registryAuth }: RunningService,
  declaredOf: (running: ServiceSpec) => ServiceSpec,
): RevisionService {
  const declared = declaredOf(spec)
  return { spec, ...(declared !== spec && { declared }), ...defined({ imageId, registryAuth }) }
}

function orphanWarnings(names: readonly string[]): readonly string[] {
  if (names.length === 0) return []
  return [
    `These services are not in the stack's files, and keep running until you deploy with --prune: ${names.join(', ')}.`,
  ]
}

/** Names the stack's one-off jobs among the specs. No plan removes one, because it may be a migration. */
export function oneOffWarnings(
  { stack, isConfined }: StackState,
  specs: readonly ServiceSpec[],
): readonly string[] {
  const names = specs
    .filter(({ labels }) => isOneOff(labels) && labels[namespaceLabel] === stack)
    .filter((spec) => !isConfined || belongsTo(spec, stack))
    .map(({ name }) => name)
  if (names.length === 0) return []
  return [
    `Stack ${stack} has services that are marked as one-off jobs, which even --prune does not remove. To end them, run "agent service rm ${names.sort().join(' ')}".`,
  ]
}

function keptWarnings({ spec, declared }: RevisionService): readonly string[] {
  if (declared === undefined) return []
  return [
    `${keptText(declared, spec)}, which its file does not mention. Add these settings to the file, or remove them with "agent service update --label-rm LABEL ${spec.name}".`,
  ]
}

/** The services that have left the files, indexed by what they still use. */
interface OrphanClaims {
  readonly data: ReadonlyMap<string, readonly ServiceSpec[]>
  readonly hosts: ReadonlyMap<string, readonly ServiceSpec[]>
  readonly ports: ReadonlyMap<number, readonly (readonly [PortConfig, ServiceSpec])[]>
}

function claimsOf(orphans: readonly RunningService[]): OrphanClaims {
  const specs = orphans.map(({ spec }) => spec)
  const ports = specs.flatMap((spec) => portsOf(spec).map((port) => [port, spec] as const))
  return {
    data: indexBy(specs, allHeldData),
    hosts: indexBy(specs, ({ labels }) => hostRoutesOf(labels).map(formatRoute)),
    ports: indexBy(ports, ([port]) => (port.publishedPort ? [portKey(port)] : [])),
  }
}

interface Surroundings {
  readonly state: StackState
  readonly request: StackRequest
  readonly orphans: OrphanClaims
  readonly origin: RevisionOrigin | undefined
}

function refusalsOf(spec: ServiceSpec, around: Surroundings): readonly PlanRefusal[] {
  const { state, orphans } = around
  const before = state.services.get(spec.name)?.spec
  const refusals: PlanRefusal[] = []
  const refuse = (place: string, message: string | undefined): void => {
    if (message) refusals.push({ service: spec.name, place: place.split('.'), message })
  }
  if (state.isConfined && !belongsTo(spec, state.stack))
    refuse(
      'name',
      `the role deploy can only deploy services whose names begin with ${state.stack}_`,
    )
  if (before !== undefined && before.mode.type !== spec.mode.type) {
    refuse(
      'deploy.mode',
      `service mode change is not allowed (from ${before.mode.type} to ${spec.mode.type}); remove the service first with "agent service rm ${spec.name}", which stops it until you deploy again`,
    )
  }
  refuse(
    'volumes',
    projectConflict(spec, before, { others: state.others, directory: around.request.directory }),
  )
  refuse('volumes', otherProject(spec, before, around))
  return [...refusals, ...orphanRefusals(spec, before, orphans)]
}

/** Names one conflict of each kind, because --prune resolves all of them. */
function orphanRefusals(
  spec: ServiceSpec,
  before: ServiceSpec | undefined,
  orphans: OrphanClaims,
): readonly PlanRefusal[] {
  const userOf = ({ name }: ServiceSpec): string =>
    `service ${name}, which is no longer in the files; deploy with --prune to remove that service first`
  const volumes = gainedData(spec, before).flatMap((name) => {
    const [other] = orphans.data.get(name) ?? []
    if (other === undefined) return []
    return `a second writer could corrupt ${describeVolume(name)}, because it is still used by ${userOf(other)}. ${sharingAdvice}`
  })
  const hosts = hostRoutesOf(spec.labels).flatMap((route) => {
    const [other] = orphans.hosts.get(formatRoute(route)) ?? []
    return other ? `host ${formatRoute(route)} is already used by ${userOf(other)}` : []
  })
  const ports = portsOf(spec).flatMap((port) => {
    const other = orphans.ports
      .get(portKey(port))
      ?.find(([each]) => !(isHostMode(port) && isHostMode(each)) && portsConflict(port, each))?.[1]
    if (other === undefined) return []
    return `port ${port.publishedPort}/${port.protocol} is already in use by ${userOf(other)}`
  })
  return Object.entries({ volumes, 'deploy.labels': hosts, ports }).flatMap(([place, [message]]) =>
    message ? { service: spec.name, place: place.split('.'), message } : [],
  )
}

/**
 * A new checkout keeps the data of the previous one. A directory of the same name whose files run
 * another program on that data is more likely to be an unrelated project.
 */
function otherProject(
  spec: ServiceSpec,
  before: ServiceSpec | undefined,
  { state, request, origin }: Surroundings,
): string | undefined {
  if (!request.isNameImplied || origin?.type !== 'files') return undefined
  if (origin.machine !== request.machine || origin.directory === request.directory) return undefined
  if (before !== undefined && isSameProgram(before, spec)) return undefined
  const path = writtenData(spec.task).find(
    (each) => isWithin(each, origin.directory) && !isWithin(each, request.directory),
  )
  if (path === undefined || !projectSources(spec).includes(path)) return undefined
  return `stack ${state.stack} was deployed from ${origin.directory}, and another program would now write to its data in ${path}. If this is another project, give it its own name with "agent stack deploy NAME". If it is the same project, confirm that with "agent stack deploy ${state.stack}"`
}

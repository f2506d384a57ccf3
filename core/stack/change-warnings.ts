// Warns about a change to a service that endangers it or its data. Each warning appears only for the change
// that introduces the danger, so a user who accepts it is not warned again.

import { isUnfinished } from '../control/update-settings.ts'
import { withPilot } from '../control/version/pilot.ts'
import { imagePolicyOf } from '../object/image-policy.ts'
import { isGlobal, type Service, type ServiceSpec } from '../object/service.ts'
import { replicaPaths, withImpliedMounts } from '../object/volume/replica-volumes.ts'
import { describeVolume, pinLabel } from '../object/volume/volume.ts'
import { matchesNode, parseConstraints } from '../spec/constraint.ts'
import { likelyDatabaseOf } from '../spec/databases.ts'
import { imageName, parseImage } from '../spec/image.ts'
import { isBoundToHome } from '../spec/project-home.ts'
import { effectiveLabels, newForeignGuards } from '../spec/protections.ts'
import { withNetworks } from '../spec/same-service.ts'
import { isSameTask } from '../spec/same-task.ts'
import { projectSources, unpinnedPaths, writtenData } from '../spec/writers.ts'
import type { View } from '../store/view.ts'
import type { Voting } from '../store/voters.ts'
import { anonymousDataWarnings } from './anonymous-data.ts'
import { interruptionWarnings } from './interrupted-jobs.ts'
import { leaseQuorumWarnings } from './lease-quorum.ts'
import { sentSpec } from './plan.ts'
import type { ServiceStep, StackPlan } from './steps.ts'
import { unmountWarnings } from './unmounted-databases.ts'

/** `before` is absent for a new service. */
export function changeWarnings(
  view: View,
  before: Service | undefined,
  spec: ServiceSpec,
  voting: Voting = {},
): readonly string[] {
  return [
    ...leaseQuorumWarnings(view, spec, before?.spec, voting),
    ...movableDataWarnings(view, before?.spec, spec),
    ...(before ? anonymousDataWarnings(view, before, spec) : []),
    ...formatWarnings(view, before, spec),
    ...(before
      ? [
          ...unmountWarnings(view, before, spec),
          ...passwordWarnings(before, spec),
          ...unspreadWarnings(view, before.spec, spec),
          ...downgradeWarnings(before, spec),
          ...foreignGuardWarnings(before, spec),
          ...interruptionWarnings(view, before, spec),
        ]
      : []),
  ]
}

/** Returns the warnings that the leader will give for a plan, so that a preview has them too. */
export function plannedChangeWarnings(
  view: View,
  { steps }: StackPlan,
  voting: Voting,
  only: readonly string[] = [],
): readonly string[] {
  const held = (service: Service): Service =>
    only.length > 0 && isGlobal(service.spec.mode)
      ? withPilot(service, { constraints: only, nodeIds: service.pilot?.nodeIds ?? [] })
      : service
  return steps.flatMap((step) => {
    if (step.type !== 'service' || step.action === 'keep') return []
    const before = step.before && view.get('service', step.before.id)
    return changeWarnings(view, before && held(before), storedSpec(view, step), voting)
  })
}

/** Predicts the spec that the leader stores. Its written form differs from any running service. */
function storedSpec(view: View, step: ServiceStep): ServiceSpec {
  const sent = withNetworks(sentSpec(step), (name) => view.named('network', name)?.id)
  const { name, task } = step.before?.stored ?? sent
  return withImpliedMounts({ ...sent, labels: effectiveLabels(sent) }, replicaPaths(name, task))
}

/** Only a deployment can send a project's files, so `service scale` adds replicas on their node. */
function unspreadWarnings(view: View, before: ServiceSpec, spec: ServiceSpec): readonly string[] {
  const { mounts = [] } = spec.task.container
  const isScaled =
    replicaCountOf(before) <= 1 && replicaCountOf(spec) > 1 && isSameTask(before.task, spec.task)
  if (
    !isScaled ||
    view.count('node') < 2 ||
    !isBoundToHome(spec) ||
    writtenData(spec.task).length > 0
  )
    return []
  if (!mounts.some(({ source = '' }) => projectSources(spec).includes(source))) return []
  return [
    `All replicas of ${spec.name} run on the node that has its project's files. To spread them, set deploy.replicas in the file, and run "agent stack deploy".`,
  ]
}

function replicaCountOf({ mode }: ServiceSpec): number {
  return mode.type === 'replicated' ? mode.replicas : 1
}

/** A rollback keeps only Skep's own access control, because a proxy's labels depend on each other. */
function foreignGuardWarnings(before: Service, spec: ServiceSpec): readonly string[] {
  if (spec.update?.failureAction !== 'rollback' || spec === before.previousSpec) return []
  const [label] = newForeignGuards(before.spec, spec)
  if (label === undefined || isSameTask(before.spec.task, spec.task)) return []
  // A container's label replaces the tasks, even if nothing else changes.
  const remedy = spec.labels[label]
    ? 'Deploy access control on its own, before other changes.'
    : 'Deploy access control with the failure action "pause".'
  return [
    `If this update of service ${spec.name} fails, its automatic rollback also undoes the label ${label}, which may control who can reach it. ${remedy}`,
  ]
}

function movableDataWarnings(
  view: View,
  before: ServiceSpec | undefined,
  spec: ServiceSpec,
): readonly string[] {
  const known = new Set(before && movablePaths(view, before))
  const [path, ...more] = movablePaths(view, spec).filter((each) => !known.has(each))
  if (path === undefined) return []
  return [
    `Service ${spec.name} can move to another node without its data in ${path}${more.length > 0 ? ' and other bind mounts' : ''}. Set the label ${pinLabel} to true to prevent this, or to false if the data is shared or disposable.`,
  ]
}

function movablePaths(view: View, spec: ServiceSpec): readonly string[] {
  const paths = unpinnedPaths(spec)
  if (paths.length === 0) return []
  const constraints = parseConstraints(spec.task.placement?.constraints ?? [])
  let count = 0
  return view.all('node').some((node) => matchesNode(constraints, node) && ++count > 1) ? paths : []
}

/** Warns if a database's files pass to a version that has another format. */
function formatWarnings(
  view: View,
  before: Service | undefined,
  spec: ServiceSpec,
): readonly string[] {
  const to = likelyDatabaseOf(spec)
  // A version whose update has not completed cannot have rewritten files that no other version opens.
  const isOpen = isUnfinished(before?.updateStatus) && !to?.isConverting
  const running = before && likelyDatabaseOf((isOpen && before.healthySpec) || before.spec)
  const writerOf = (source: string) =>
    running?.sources.includes(source) ? running : view.get('volume', source)?.database
  const source = to?.sources.find(writerOf)
  if (to === undefined || source === undefined) return []
  const from = writerOf(source)
  if (!from?.version || from.title !== to.title) return []
  if (to.version === undefined) {
    return [
      `Service ${spec.name} changes from ${to.title} ${from.version} to an image whose tag has no version. Another major version ${to.isConverting ? 'may irreversibly convert' : 'cannot open'} the database in ${describeVolume(source)}, so use a tag of version ${from.version}.`,
    ]
  }
  const order = compareVersions(to.version, from.version)
  if (order === 0) return []
  // The newer version could not open the files, so the return to the earlier one is the remedy.
  const previous = before?.previousSpec
    ? likelyDatabaseOf(before.previousSpec)
    : view.get('volume', source)?.database
  if (!to.isConverting && order < 0 && previous?.version === to.version) return []
  const change = `Service ${spec.name} changes from ${to.title} ${from.version} to ${to.version}`
  return [
    to.isConverting && order > 0
      ? `${change}, which may convert the files in ${describeVolume(source)}. A rollback does not convert them back, so keep a backup from version ${from.version}.`
      : `${change}, which ${to.isConverting ? 'may be unable to' : 'cannot'} open the existing database in ${describeVolume(source)}. Run version ${from.version}, dump the database, and load the dump into a new volume.`,
  ]
}

/** Matches the passwords that the images of databases apply only to an empty data directory. */
const initialPassword =
  /^((?:POSTGRES|MYSQL|MARIADB|MONGO_INITDB)(?:_ROOT)?_PASSWORD)(_FILE)?=(.*)/s

function passwordWarnings(
  { spec: before, previousSpec }: Service,
  spec: ServiceSpec,
): readonly string[] {
  const running = likelyDatabaseOf(before)
  const source = likelyDatabaseOf(spec)?.sources.find((each) => running?.sources.includes(each))
  // `service rollback` has its own warning.
  if (source === undefined || spec === previousSpec) return []
  const old = initialPasswords(before)
  const names = [...initialPasswords(spec)].flatMap(([name, value]) =>
    (old.get(name) ?? value) === value ? [] : name,
  )
  if (names.length === 0) return []
  return [
    `Service ${spec.name} changes the password in ${names.join(' and ')}, which the existing database in ${describeVolume(source)} ignores. Unless you have already done so, set it in the database too, or logins with it will fail.`,
  ]
}

/** Returns the value of each variable, or the name of the secret in its file. An edited secret has a new name. */
function initialPasswords({ task: { container } }: ServiceSpec): ReadonlyMap<string, string> {
  const passwords = new Map<string, string>()
  for (const entry of container.env ?? []) {
    const [, name, suffix = '', value = ''] = initialPassword.exec(entry) ?? []
    if (name === undefined) continue
    const secret = container.secrets?.find(({ file }) =>
      [file?.name, `/run/secrets/${file?.name}`].includes(value),
    )
    const identity = suffix === '' ? value : secret?.secretName
    if (identity !== undefined) passwords.set(`${name}${suffix}`, identity)
  }
  return passwords
}

/** Warns if a stack's file replaces an automatic update with a lower version. */
function downgradeWarnings(
  { spec: before, previousSpec }: Service,
  spec: ServiceSpec,
): readonly string[] {
  // `service rollback` is meant to go back.
  if (imagePolicyOf(before.labels) === undefined || spec === previousSpec) return []
  const [from, to] = [before, spec].map(({ task }) => parseImage(task.container.image))
  if (!from?.tag || !to?.tag || imageName(from) !== imageName(to)) return []
  const writtenTag = ({ labels }: ServiceSpec): string | undefined =>
    parseImage(labels['com.docker.stack.image'] ?? '')?.tag
  if (writtenTag(before) === from.tag || writtenTag(spec) !== to.tag) return []
  if (compareVersions(to.tag, from.tag) >= 0) return []
  return [
    `Service ${spec.name} returns from its automatically updated tag ${from.tag} to the older tag ${to.tag} in its file, which may not understand the newer data. To keep the update, write ${from.tag} in the file.`,
  ]
}

/** Compares the numbers that both tags have, so "8" is equal to "8.4". */
function compareVersions(a: string, b: string): number {
  const [left = [], right = []] = [a, b].map((tag) => /\d+(\.\d+)*/.exec(tag)?.[0].split('.'))
  return left.map((part, at) => Number(part) - Number(right[at] ?? part)).find(Boolean) ?? 0
}

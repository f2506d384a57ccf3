// Lists the changes of a deployment that its author may not expect: new images, which a moved tag brings without
// an edit, and what the deployment takes away.

import { limits } from '../base/limits.ts'
import { lookUp } from '../base/look-up.ts'
import { sanitizeText } from '../base/text.ts'
import { formatRoute, hostRoutesOf } from '../object/domains/host-labels.ts'
import { isServiceSetting } from '../object/label-families.ts'
import type { ServiceSpec } from '../object/service.ts'
import type { RevisionService } from '../object/stack-revision.ts'
import { portsOf } from '../spec/bound-ports.ts'
import { describeLabel } from '../spec/label-table.ts'
import { effectiveLabels } from '../spec/protections.ts'
import { isSameService } from '../spec/same-service.ts'
import { serviceDifferences } from './differences.ts'
import { hasOtherImage } from './plan.ts'
import { redactDifferences } from './redacted-differences.ts'
import type { PlanStep } from './steps.ts'

/** A large stack is not described in full, because `stack diff` does that. */
const linesMax = 50

/** `earlier` has the services of the current revision. */
export function announcementsOf(
  steps: readonly PlanStep[],
  earlier: readonly RevisionService[],
): readonly string[] {
  const deployed = new Map(earlier.map(({ spec }) => [spec.name, spec]))
  const staying = new Set(
    steps.flatMap((step) => (step.type === 'service' ? addressesOf(step.wanted.spec) : [])),
  )
  const lossesOf = (spec: ServiceSpec): readonly string[] =>
    addressesOf(spec).flatMap((each) =>
      staying.has(each) ? [] : `Service ${spec.name} loses the ${each}.`,
    )
  const lines: string[] = []
  for (const step of steps) {
    if (lines.length > linesMax)
      return [...lines.slice(0, linesMax), '"agent stack diff" lists further changes.']
    if (step.type === 'remove') lines.push(...lossesOf(step.service.spec))
    if (step.type !== 'service' || step.action !== 'update' || step.before === undefined) continue
    const { before, wanted } = step
    const undone = undoneIn(deployed.get(wanted.spec.name), before.spec, wanted.spec)
    lines.push(
      ...imageLines(before, wanted),
      ...liftedLines(before.spec, wanted.spec),
      ...lossesOf(before.spec),
      ...undone.map(
        (each) => `Service ${wanted.spec.name} loses a change that was made by hand: ${each}`,
      ),
    )
  }
  return lines.map((line) => sanitizeText(line, 2 * limits.reasonCharactersMax))
}

function addressesOf(spec: ServiceSpec): readonly string[] {
  const ports = portsOf(spec).filter(({ publishedPort }) => publishedPort)
  return [
    ...hostRoutesOf(spec.labels).map((route) => `domain ${formatRoute(route).replace(/\/$/, '')}`),
    ...new Set(ports.map(({ publishedPort, protocol }) => `port ${publishedPort}/${protocol}`)),
  ]
}

/** The client names the labels that it has moved, but only the cluster knows which ones it lifts. */
function liftedLines(before: ServiceSpec, wanted: ServiceSpec): readonly string[] {
  const had = effectiveLabels(before)
  const texts = Object.entries(effectiveLabels(wanted)).flatMap(([label, value]) =>
    had[label] || wanted.labels[label] || !isServiceSetting(label)
      ? []
      : describeLabel(label, value),
  )
  return texts.length === 0 ? [] : [`Service ${wanted.name} now uses ${texts.join(', ')}.`]
}

function imageLines(before: RevisionService, wanted: RevisionService): readonly string[] {
  const [[old, oldDigest = before.imageId] = [], [name, digest = wanted.imageId] = []] = [
    before,
    wanted,
  ].map(({ spec }) => spec.task.container.image.split('@'))
  const subject = `Service ${wanted.spec.name} gets`
  if (old !== name) return [`${subject} the image ${name} instead of ${old}.`]
  if (
    before.spec.task.container.image === wanted.spec.task.container.image &&
    !hasOtherImage(before, wanted)
  )
    return []
  const short = (id = 'unknown'): string => id.replace('sha256:', '').slice(0, 12)
  if (oldDigest === undefined)
    return [
      `Service ${wanted.spec.name} now keeps the image ${short(digest)} under the name ${name}.`,
    ]
  return [
    `${subject} another image under the name ${name} (${short(digest)} instead of ${short(oldDigest)}).`,
  ]
}

/** Returns the differences that the deployment makes to fields which have been changed since the last one. */
function undoneIn(
  deployed: ServiceSpec | undefined,
  running: ServiceSpec,
  wanted: ServiceSpec,
): readonly string[] {
  if (deployed === undefined || isSameService(deployed, running)) return []
  const fieldOf = (line: string): string => line.slice(0, line.indexOf(': '))
  const manual = new Set(serviceDifferences(deployed, running).map(fieldOf))
  // Other lines name these, and variables are compared by their names, because their positions shift.
  const isListed = (field: string): boolean =>
    !/^(EndpointSpec\.Ports|TaskTemplate\.ContainerSpec\.(Image$|Env\[))/.test(field) &&
    field !== 'Labels.skep.host'
  // A rollback keeps a protection as a label of the service, although the file has it in another place.
  const isOnlyMoved = (field: string): boolean => {
    const [, label = ''] = /Labels\.(.+)/.exec(field) ?? []
    return (
      isServiceSetting(label) && effectiveLabels(running)[label] === effectiveLabels(wanted)[label]
    )
  }
  const fields = serviceDifferences(running, wanted).filter(
    (line) => manual.has(fieldOf(line)) && isListed(fieldOf(line)) && !isOnlyMoved(fieldOf(line)),
  )
  const byHand = changedVariables(deployed, running)
  const names = [...changedVariables(running, wanted)].filter((name) => byHand.has(name))
  const settings = new Set(redactDifferences(fields).map(inComposeTerms))
  return [...settings, ...names.map((name) => `the variable ${name}`)]
}

/** The Compose keys of the fields whose names differ by more than their spelling. */
const composeKeys: Readonly<Record<string, string>> = {
  Mode: 'deploy.replicas',
  UpdateConfig: 'deploy.update_config',
  RollbackConfig: 'deploy.rollback_config',
  EndpointSpec: 'deploy.endpoint_mode',
  Resources: 'deploy.resources',
  RestartPolicy: 'deploy.restart_policy',
  Placement: 'deploy.placement',
  LogDriver: 'logging',
  Mounts: 'volumes',
  Command: 'entrypoint',
  Args: 'command',
  Dir: 'working_dir',
  Hosts: 'extra_hosts',
  Groups: 'group_add',
  CapabilityAdd: 'cap_add',
  CapabilityDrop: 'cap_drop',
  DNSConfig: 'dns',
}

/** Replaces the API's field at the start of a difference with the key that a user would write. */
function inComposeTerms(line: string): string {
  return line.replace(
    /^(?:TaskTemplate\.)?(?:ContainerSpec\.)?(\w+)(.*?)(?=: )/,
    (_, name: string, rest: string) =>
      name === 'Labels'
        ? `the label ${rest.slice(1)}`
        : (lookUp(composeKeys, name) ?? name.replace(/(?<=[a-z])[A-Z]/g, '_$&').toLowerCase()),
  )
}

function changedVariables(a: ServiceSpec, b: ServiceSpec): ReadonlySet<string> {
  const [left, right] = [new Set(a.task.container.env), new Set(b.task.container.env)]
  return new Set(
    [...left, ...right]
      .filter((entry) => left.has(entry) !== right.has(entry))
      .map((entry) => entry.replace(/=.*/s, '')),
  )
}

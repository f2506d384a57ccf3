// Converts the request for a deployment from JSON, and a plan to JSON.

import { CodedError } from '../base/error.ts'
import { limits } from '../base/limits.ts'
import * as schema from '../base/schema.ts'
import { sanitizeText } from '../base/text.ts'
import { namespaceLabel } from '../object/name-scope.ts'
import { versionLabel } from '../object/secret.ts'
import { newFileId, type RevisionFile, type RevisionService } from '../object/stack-revision.ts'
import { keepsImageVolumes } from '../object/volume/replica-volumes.ts'
import { parseNetworkSpec } from '../spec/network-json.ts'
import { withContainer, writtenSpec } from '../spec/same-service.ts'
import { serviceSpecJson } from '../spec/service-json.ts'
import { isStopped } from '../spec/stopped.ts'
import type { StackRequest } from './deployment.ts'
import { serviceDifferences } from './differences.ts'
import { hasOtherImage } from './plan.ts'
import type { StackProposal } from './proposal.ts'
import type { PlanStep, ServiceStep, StackPlan } from './steps.ts'

export interface DeployRequest extends StackRequest {
  readonly isGuarded: boolean
  readonly isUrgent: boolean
  readonly timeoutNs?: number
  readonly only: readonly string[]
}

const { always, array, boolean, object, string, strings, unlessZero } = schema

const serviceJson = object<Pick<RevisionService, 'spec' | 'registryAuth'>>({
  spec: {
    name: 'Spec',
    parse: (value, path) => serviceSpecJson.parse(value ?? {}, path),
    format: (spec) => spec && serviceSpecJson.format(spec),
  },
  registryAuth: unlessZero('RegistryAuth', schema.text('loginCharactersMax')),
})

const fileJson = object<RevisionFile>({
  kind: always(
    'Kind',
    schema.word(['secret', 'config'], {
      empty: 'secret',
      refuse: (text) => `invalid Kind "${text}": use secret or config`,
    }),
    'secret',
  ),
  id: always('ID', string, ''),
  name: always('Name', string, ''),
  labels: always('Labels', schema.labels, {}),
})

const requestJson = object<DeployRequest>({
  services: always('Services', array(serviceJson, 'stackServicesMax'), []),
  networks: always(
    'Networks',
    array({ ...schema.anything, parse: parseNetworkSpec }, 'stackNetworksMax'),
    [],
  ),
  files: always('Files', array(fileJson, 'listItemsMax'), []),
  isPruning: always('Prune', boolean, false),
  spared: always('Spared', strings, []),
  machine: always('Machine', string, ''),
  directory: always('Directory', string, ''),
  isNameImplied: always('NameImplied', boolean, false),
  warnings: always('Warnings', schema.contents, []),
  isGuarded: always('RollbackOnFailure', boolean, false),
  isUrgent: always('Now', boolean, false),
  timeoutNs: unlessZero('Timeout', schema.uint64),
  only: always('Only', array(string, 'serviceItemsMax'), []),
})

/** Parses the body of POST /skep/stacks/{name}/deploy. Throws `bad-request`. */
export function parseDeployRequest(
  body: unknown,
  stack: string,
  networkName: (id: string) => string | undefined,
): DeployRequest {
  const request = parseSentRequest(body, stack)
  const services = request.services.map((each) => ({
    ...each,
    spec: writtenSpec(each.spec, networkName),
  }))
  return { ...request, services }
}

/** Leaves `writtenSpec` to the caller, so that a server can pause between the services. */
export function parseSentRequest(body: unknown, stack: string): DeployRequest {
  const request = schema.parseAs(requestJson, body)
  const labelCount = [...request.networks, ...request.files].reduce(
    (sum, { labels }) => sum + Object.keys(labels).length,
    0,
  )
  if (labelCount > limits.stackLabelsMax) {
    const text = `the networks, secrets and configs have ${labelCount} labels, but the limit is ${limits.stackLabelsMax}: split the stack`
    throw new CodedError('bad-request', text)
  }
  for (const members of [request.services.map(({ spec }) => spec), request.networks]) {
    const names = new Set([''])
    for (const { name, labels } of members) {
      if (names.has(name) || labels[namespaceLabel] !== stack) {
        const text = `invalid object ${schema.quote(name)}: each service and network needs a unique name and the label ${namespaceLabel}=${stack}`
        throw new CodedError('bad-request', text)
      }
      names.add(name)
    }
  }
  return {
    ...request,
    machine: sanitizeText(request.machine, limits.reasonCharactersMax),
    directory: sanitizeText(request.directory, limits.reasonCharactersMax),
  }
}

export interface StepJson {
  readonly Action: 'create' | 'update' | 'replace' | 'remove' | 'move' | 'repeat' | 'keep'
  readonly Kind: 'service' | 'network' | 'secret' | 'config'
  readonly Name: string
  /** The changed fields, or what moves. */
  readonly Details: readonly string[]
}

export interface PlanJson {
  readonly Steps: readonly StepJson[]
  /** The services that are not in the files, and that a deployment with `Prune` would remove. */
  readonly Orphans: readonly string[]
  readonly Warnings: readonly string[]
  /** In a preview, sentences about the new images, and about what the deployment takes away. */
  readonly Changes?: readonly string[]
  /** Confirms that the manager has understood the field `Only` of the request. */
  readonly Pilot?: true
  readonly Refusals: readonly {
    readonly Service: string
    readonly Place: readonly string[]
    readonly Message: string
  }[]
}

/** Returns the steps that a user sees. */
export function shownSteps({ steps }: StackPlan): readonly PlanStep[] {
  const isIdle = (step: PlanStep): boolean =>
    step.type === 'service' && step.action === 'keep' && step.wanted.isUnlisted === true
  return steps.filter((step) => !isIdle(step))
}

/** Formatting the steps takes most of the time, so a server does that in advance, with pauses. */
export function formatPlan(
  plan: StackProposal['plan'],
  Steps: readonly StepJson[] = shownSteps(plan).map(formatStep),
): PlanJson {
  const { orphans = [], warnings, refusals } = plan
  return {
    Steps,
    Orphans: orphans,
    ...(plan.isPilot && { Pilot: true }),
    Warnings: [...new Set(warnings)],
    Refusals: refusals.map((each) => ({
      Service: each.service,
      Place: each.place,
      Message: each.message,
    })),
  }
}

export function formatStep(step: PlanStep): StepJson {
  switch (step.type) {
    case 'remove':
      return { Action: 'remove', Kind: 'service', Name: step.service.spec.name, Details: [] }
    case 'release':
      return { Action: 'move', Kind: 'service', Name: step.spec.name, Details: step.moves }
    case 'network': {
      const Details = step.action === 'create' ? [] : step.details
      return { Action: step.action, Kind: 'network', Name: step.spec.name, Details }
    }
    case 'file': {
      const { kind, id, name, labels } = step.file
      const what = id === newFileId ? 'new content' : 'current version'
      const Details = labels[versionLabel] ? [`${what} of ${labels[versionLabel]}`] : []
      return { Action: id === newFileId ? 'create' : 'update', Kind: kind, Name: name, Details }
    }
    case 'service':
      return {
        // Clients take a repeated service for an unchanged one, and do not show it.
        Action: step.restartCauses ? 'update' : step.action,
        Kind: 'service',
        Name: step.wanted.spec.name,
        Details: [
          ...detailsOf(step),
          ...(step.restartCauses ?? []).map((name) => `restarts after ${name}`),
        ],
      }
  }
}

function detailsOf({ action, before, wanted }: ServiceStep): readonly string[] {
  if (before === undefined || action !== 'update') return []
  // A switch to Swarm's rules really removes the mounts for the image's VOLUME paths.
  const { mounts = [] } = (keepsImageVolumes(wanted.spec) ? before.spec : before.stored).task
    .container
  const image = hasOtherImage(before, wanted)
    ? [`ImageID: "${before.imageId}" -> "${wanted.imageId}"`]
    : []
  const start = isStopped(before.stored) ? ['State: "stopped" -> "started"'] : []
  return [
    ...start,
    ...image,
    ...serviceDifferences(withContainer(before.spec, { mounts }), wanted.spec),
  ]
}

/** Begins the error message for a step, as in "failed to create service shop_web". */
export function failureText(step: PlanStep): string {
  const { Action, Kind, Name } = formatStep(step)
  return `failed to ${Action === 'repeat' || Action === 'move' ? 'update' : Action} ${Kind} ${Name}`
}

/** Returns the refusals of a plan as one message, or an empty string. */
export function refusalText({ refusals }: StackPlan): string {
  return refusals
    .slice(0, limits.problemsMax)
    .map(({ service, message }) => (service === '' ? message : `service ${service}: ${message}`))
    .join('; ')
}

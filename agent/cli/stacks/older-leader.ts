// Deploys a stack while a manager runs a release without revisions. The client computes the same plan
// from what the Docker API shows, and sends its steps one by one.

import { defined } from '../../../core/base/defined.ts'
import { hasCode } from '../../../core/base/error.ts'
import { asId } from '../../../core/base/id.ts'
import { record } from '../../../core/base/loose-json.ts'
import type { Json } from '../../../core/compose/stack-json.ts'
import { dependsOnLabel } from '../../../core/object/dependency.ts'
import { namespaceLabel } from '../../../core/object/name-scope.ts'
import { isOneOff } from '../../../core/object/one-off.ts'
import { pullPolicyLabel } from '../../../core/object/pull-policy.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import type { RevisionFile, StackContent } from '../../../core/object/stack-revision.ts'
import { healthLabel, restartLabel } from '../../../core/spec/lifecycle-labels.ts'
import { formatNetworkSpec, parseNetworkSpec } from '../../../core/spec/network-json.ts'
import { writtenSpec } from '../../../core/spec/same-service.ts'
import { parseServiceSpec, serviceSpecJson } from '../../../core/spec/service-json.ts'
import {
  type DeploymentPlan,
  oneOffWarnings,
  planDeployment,
} from '../../../core/stack/deployment.ts'
import { obsoleteFiles } from '../../../core/stack/files.ts'
import { sentSpec } from '../../../core/stack/plan.ts'
import {
  failureText,
  formatPlan,
  formatStep,
  type PlanJson,
  parseDeployRequest,
  refusalText,
  type StepJson,
} from '../../../core/stack/plan-json.ts'
import type { RunningService, StackState } from '../../../core/stack/state.ts'
import type { PlanStep } from '../../../core/stack/steps.ts'
import { type ApiClient, formatFilters, type Query } from '../api.ts'
import type { NetworkJson, ObjectJson, ServiceJson } from '../api-json.ts'
import { attempt, type CommandContext, exitError, messageOf } from '../command.ts'
import { type WarningsJson, writeWarning } from '../messages.ts'
import { retryOnConflict } from '../retry-on-conflict.ts'
import type { DataObjectKind } from '../secrets/secrets-and-configs.ts'
import { stackServices } from './stack-list.ts'

export async function planLocally(
  context: CommandContext,
  stack: string,
  body: Json,
): Promise<{ readonly state: StackState; readonly plan: DeploymentPlan }> {
  const { api } = context
  const networks = await api.get<readonly NetworkJson[]>('/networks')
  const networkName = (id: string): string | undefined => networks.find(({ Id }) => Id === id)?.Name
  const all = (
    await api.get<readonly ServiceJson[]>('/services', {
      query: { filters: formatFilters({ label: [namespaceLabel] }) },
    })
  ).map(({ ID, Spec, UpdateStatus }): RunningService => {
    const stored = parseServiceSpec(Spec)
    return {
      id: asId(ID),
      stored,
      spec: writtenSpec(stored, networkName),
      ...defined({ updateState: UpdateStatus?.State }),
    }
  })
  const isOwn = ({ spec }: RunningService): boolean =>
    spec.labels[namespaceLabel] === stack && !isOneOff(spec.labels)
  const state: StackState = {
    stack,
    services: new Map(all.filter(isOwn).map((each) => [each.spec.name, each])),
    networks: networks
      .filter(({ Labels }) => Labels?.[namespaceLabel] === stack)
      .map((network) => {
        const spec = parseNetworkSpec({ ...network, ConfigFrom: undefined })
        return { id: asId(network.Id), spec, ipam: spec.ipam.configs, obstacle: tooOld }
      }),
    files: [...(await storedFiles(api, 'secret')), ...(await storedFiles(api, 'config'))],
    others: all.filter((each) => !isOwn(each)).map(({ spec }) => spec),
    isConfined: false,
  }
  const options = { intent: 'deploy', isRepeating: true, earlier: { services: [] } } as const
  const plan = planDeployment(state, parseDeployRequest(body, stack, networkName), options)
  const ignored = plan.steps.filter((step) => step.type === 'network' && step.action !== 'create')
  const warnings = ignored
    .map(formatStep)
    .map(
      ({ Name, Details }) =>
        `Network ${Name} is not changed (${Details.join(', ')}), because ${tooOld}.`,
    )
  const steps = plan.steps.filter((step) => !ignored.some((each) => each === step))
  return {
    state,
    plan: {
      ...plan,
      steps,
      warnings: [...plan.warnings, ...warnings, ...oneOffWarnings(state, state.others)],
    },
  }
}

const tooOld = 'a manager runs an older version of Skep'

async function storedFiles(api: ApiClient, kind: DataObjectKind): Promise<readonly RevisionFile[]> {
  return (await api.get<readonly ObjectJson[]>(`/${kind}s`))
    .toSorted((a, b) => (a.Version?.Index ?? 0) - (b.Version?.Index ?? 0))
    .map(({ ID: id, Spec: spec }) => ({
      kind,
      id,
      name: spec?.Name ?? '',
      labels: spec?.Labels ?? {},
    }))
}

export async function deployLocally(
  context: CommandContext,
  stack: string,
  body: Json,
): Promise<PlanJson> {
  const { state, plan } = await planLocally(context, stack, body)
  if (plan.refusals.length > 0) throw exitError(refusalText(plan), 1)
  const warnings = [...plan.warnings]
  for (const step of plan.steps) {
    warnings.push(
      ...((await attempt(failureText(step), () => send(context, step)))?.Warnings ?? []),
    )
  }
  const json = formatPlan({ ...plan, warnings })
  return {
    ...json,
    Steps: [...json.Steps, ...(await removeOldFiles(context.api, state, plan.content))],
  }
}

async function send(context: CommandContext, step: PlanStep): Promise<WarningsJson | undefined> {
  const { api } = context
  switch (step.type) {
    case 'remove':
      return api.delete(`/services/${step.service.id}`)
    case 'release': {
      // No request stops a task, so a service whose data moves is scaled to zero until its update.
      const isScaled = step.isStopping && step.spec.mode.type === 'replicated'
      const spec: ServiceSpec = isScaled
        ? { ...step.spec, mode: { type: 'replicated', replicas: 0 } }
        : step.spec
      await sendService(context, {
        id: step.service.id,
        body: record(serviceSpecJson.format(spec)),
      })
      return undefined
    }
    case 'network':
      return api.post('/networks/create', { body: formatNetworkSpec(step.spec) })
    case 'file': {
      const { kind, id, name: Name, labels: Labels } = step.file
      return api.post(`/${kind}s/${id}/update`, {
        query: await versionOf(api, `/${kind}s/${id}`),
        body: { Name, Labels },
      })
    }
    case 'service': {
      if (step.action === 'keep') return undefined
      const body = record(serviceSpecJson.format(sentSpec(step)))
      return sendService(context, {
        body,
        ...defined({ id: step.before?.id, auth: step.wanted.registryAuth }),
      })
    }
  }
}

async function versionOf(api: ApiClient, path: string): Promise<Query> {
  return { version: String((await api.get<ObjectJson>(path)).Version?.Index ?? 0) }
}

async function sendService(
  context: CommandContext,
  request: { readonly id?: string; readonly body: Json; readonly auth?: string },
): Promise<WarningsJson | undefined> {
  const { api, io } = context
  const { id, body, auth } = request
  const headers = {
    'X-Skep-Placement': 'checked',
    'X-Skep-Planned': '1',
    ...defined({ 'X-Registry-Auth': auth }),
  }
  try {
    if (id === undefined) return await api.post('/services/create', { body, headers })
    const path = `/services/${id}`
    return await retryOnConflict(async () =>
      api.post(`${path}/update`, { query: await versionOf(api, path), body, headers }),
    )
  } catch (error) {
    const older = withoutNewLabels(body, error)
    if (older === undefined) throw withUpgradeAdvice(error)
    writeWarning(
      io,
      `${body['Name']} ${older.loss} because the leader runs an older version of Skep. Deploy again after all managers have been upgraded.`,
    )
    return sendService(context, { ...request, body: older.body })
  }
}

async function removeOldFiles(
  api: ApiClient,
  state: StackState,
  content: StackContent,
): Promise<readonly StepJson[]> {
  const specs = (await stackServices(api, state.stack))
    .flatMap(({ Spec, PreviousSpec }) => [Spec, PreviousSpec ?? Spec])
    .map((spec) => parseServiceSpec(spec))
  const removed: StepJson[] = []
  for (const { kind, id, name } of obsoleteFiles(state, content, { specs, kept: [] })) {
    try {
      await api.delete(`/${kind}s/${id}`)
      removed.push({ Action: 'remove', Kind: kind, Name: name, Details: [] })
    } catch (error) {
      // Something outside the stack uses this version. The next deployment tries again.
      if (!hasCode(error, 'bad-request', 'not-found')) throw error
    }
  }
  return removed
}

/**
 * The service labels that a deployment can do without, grouped by the release that added them. An
 * older leader rejects them. Each label maps to a text that describes the consequence of deploying
 * without the label.
 */
const labelsByRelease: readonly Readonly<Record<string, string>>[] = [
  {
    [dependsOnLabel]: 'starts without waiting for its dependencies',
    [pullPolicyLabel]: 'ignores its pull policy',
  },
  {
    [healthLabel]: "follows Swarm's rules for health checks",
    [restartLabel]: 'is restarted once after a failure',
  },
]

/**
 * Handles the error that an older leader returns for labels that it does not know. Returns the spec
 * without those labels, or undefined if the error had another cause.
 */
function withoutNewLabels(
  body: Json,
  error: unknown,
): { readonly body: Json; readonly loss: string } | undefined {
  const labels = Object.entries(body['Labels'] as Readonly<Record<string, string>>)
  const isUnknown = (label: string): boolean =>
    new RegExp(`label ${label}: .* does not know this one`).test(messageOf(error))
  const newLabels = labelsByRelease.find((group) => Object.keys(group).some(isUnknown)) ?? {}
  const lost = labels.flatMap(([label]) => newLabels[label] ?? [])
  if (lost.length === 0) return undefined
  const Labels = Object.fromEntries(labels.filter(([label]) => !Object.hasOwn(newLabels, label)))
  return { body: { ...body, Labels }, loss: lost.join(' and ') }
}

/**
 * Explains an older leader's rejection of a label that the service cannot do without. The label is
 * not misspelled, because the stack has passed this version's checks.
 */
function withUpgradeAdvice(error: unknown): unknown {
  const label = /label (\S+): .* does not know this one/.exec(messageOf(error))?.[1]
  if (label === undefined) return error
  return exitError(
    `the leader runs an older version of Skep, which does not support the label ${label} that this service needs; upgrade all managers, then deploy again`,
    1,
  )
}

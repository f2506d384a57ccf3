// Asks the cluster what an action of the web UI would do. No request here changes anything.

import { CodedError } from '../../../core/base/error.ts'
import { redactWarning } from '../../../core/spec/released-warnings.ts'
import type { PlanJson } from '../../../core/stack/plan-json.ts'
import { redactDifferences } from '../../../core/stack/redacted-differences.ts'
import type { FleetJson } from '../../../core/status/fleet-json.ts'
import type { PreviewJson } from '../../../core/status/previews.ts'
import { formatAbsent, formatCount } from '../../../core/status/wording.ts'
import { isUnknownRoute } from '../../cli/api.ts'
import type { Preview } from '../browser/details.ts'
import type { Action } from '../browser/protocol.ts'
import { displayMessageOf } from './agent-connection.ts'
import type { AgentCall, Get } from './get.ts'
import { readBackups } from './lists.ts'
import { changesOf } from './revisions.ts'

const nothing: Preview = { effects: [], changes: [], warnings: [], risks: [], refusals: [] }
/** The number of changed objects that the preview of a stack's rollback lists. */
const changesMax = 50

export async function readPreview(get: Get, action: Action, agent: AgentCall): Promise<Preview> {
  try {
    return { ...nothing, ...(await predict(get, action, agent)) }
  } catch (error) {
    if (!(error instanceof CodedError)) throw error
    if (!isUnknownRoute(error))
      return { ...nothing, refusals: [redactWarning(displayMessageOf(error))] }
    const text = 'This manager is too old to predict the effect of the command. Upgrade its agent.'
    // A restart endangers no data, so it needs no check.
    return { ...nothing, [action.type === 'restart' ? 'warnings' : 'risks']: [text] }
  }
}

async function predict(get: Get, action: Action, agent: AgentCall): Promise<Partial<Preview>> {
  switch (action.type) {
    case 'scale':
    case 'restart':
    case 'rollback': {
      const replicas = action.type === 'scale' ? String(action.replicas) : undefined
      const path = `/skep/services/${action.service}/preview`
      const preview = fromJson(await get(path, { action: action.type, replicas }))
      if (!('stack' in action)) return preview
      const others = 'Services that depend on it with "restart: true" are restarted too.'
      return { ...preview, effects: [...(preview.effects ?? []), others] }
    }
    case 'drain':
      return fromJson(await get(`/skep/nodes/${action.node}/drain`))
    case 'activate':
      return { effects: ['New tasks can be scheduled on this node again.'] }
    case 'rollback-stack':
      return planRollback(agent, action)
    case 'stop':
      return {
        effects: [
          `All services of ${action.stack} stop until the stack is started or deployed again.`,
        ],
        warnings: [
          'The containers are removed with their logs and their own files. Named volumes and bind mounts stay.',
        ],
      }
    case 'start':
      return { effects: ['The stopped services start with their earlier numbers of replicas.'] }
    case 'promote':
      return planPromotion(agent, action)
    case 'backup': {
      const { problem } = await readBackups(get, action)
      const effect =
        'A backup is stored in the backup target. The tasks that use the volume may be paused briefly.'
      return problem === undefined ? { effects: [effect] } : { refusals: [problem] }
    }
    case 'verify': {
      const { count, problem = `${action.volume} has no backup` } = await readBackups(get, action)
      const effect =
        'The latest backup is restored to a temporary place and tested. The volume does not change.'
      return count > 0 ? { effects: [effect] } : { refusals: [problem] }
    }
  }
}

function fromJson({ Effects, Changes, Warnings, Risks }: PreviewJson): Partial<Preview> {
  const changes =
    Changes.length === 0 ? [] : [{ title: 'Changes these settings', details: Changes }]
  return { effects: Effects, changes, warnings: Warnings, risks: Risks }
}

async function planPromotion(
  { api, signal }: AgentCall,
  { stack, revision }: Extract<Action, { type: 'promote' }>,
): Promise<Partial<Preview>> {
  const { Counts, Pilot } = await api.get<FleetJson>(`/skep/stacks/${stack}/nodes`, { signal })
  const body = { Revision: revision, DryRun: true }
  const { Warnings = [] } = await api.post<{ readonly Warnings?: readonly string[] }>(
    `/skep/stacks/${stack}/promote`,
    { body, signal },
  )
  const { held = 0, offline = 0 } = Counts
  return {
    effects: [
      `Revision ${revision} is deployed to all nodes, including ${formatCount(held, 'held node')}.`,
      ...(offline === 0 ? [] : [formatAbsent(offline)]),
      `If the deployment fails, the stack returns to revision ${Pilot?.Base}.`,
      ...Warnings,
    ],
  }
}

async function planRollback(
  { api, signal }: AgentCall,
  { stack, revision: asked }: Extract<Action, { type: 'rollback-stack' }>,
): Promise<Partial<Preview>> {
  const body = { Revision: asked, DryRun: true }
  const plan = await api.post<PlanJson & { readonly Revision: number }>(
    `/skep/stacks/${stack}/rollback`,
    { body, signal },
  )
  const { Revision: revision } = plan
  const changes = changesOf(
    plan.Steps.map((step) => ({ ...step, Details: redactDifferences(step.Details) })),
  )
  const more = changes.length - changesMax
  return {
    effects: [
      changes.length === 0
        ? `Nothing changes, because the stack already runs the settings of revision ${revision}.`
        : `The stack returns to revision ${revision}. The data in its volumes is not rolled back.`,
    ],
    changes: [
      ...changes.slice(0, changesMax),
      ...(more > 0 ? [{ title: `And ${more} more.`, details: [] }] : []),
    ],
    warnings: plan.Warnings.map(redactWarning),
    refusals: plan.Refusals.map(({ Service, Message }) => `service ${Service}: ${Message}`),
  }
}

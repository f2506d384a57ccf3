// Implements `stack history`, `stack promote` and `stack rollback`.

import { formatHumanDuration } from '../../../core/base/time.ts'
import type { HistoryJson } from '../../../core/stack/history-json.ts'
import { isMissingRoute } from '../api.ts'
import { type CommandContext, exitError, throwAll } from '../command.ts'
import { type WarningsJson, writeLine, writeWarnings } from '../messages.ts'
import { type ListForm, listFormat, writeList } from '../output/list.ts'
import { checkStackName, servicesByName, stackPath } from './stack-list.ts'
import { type AppliedJson, redactPlan, writeChanges, writePlanWarnings } from './stack-plan.ts'
import { changesOf, followDeployment, guardFields, nowField } from './stack-wait.ts'
import { withOwnFlags } from './up-flags.ts'

const historyForm: ListForm = {
  typeName: '*formatter.revisionContext',
  headings: {
    Revision: 'REVISION',
    Current: 'CURRENT',
    State: 'STATE',
    Status: 'STATUS',
    CreatedAt: 'CREATED AT',
    CreatedSince: 'CREATED',
    Author: 'AUTHOR',
    Origin: 'ORIGIN',
    Changes: 'CHANGES',
    Error: 'ERROR',
    Warnings: 'WARNINGS',
  },
  table:
    'table {{.Revision}}\t{{.Status}}\t{{.CreatedSince}}\t{{.Author}}\t{{.Origin}}\t{{.Changes}}\t{{.Error}}',
}

export async function listRevisions({ api, args, flags, io }: CommandContext): Promise<undefined> {
  const [stack = ''] = args
  checkStackName(stack)
  const { Current, Revisions, Rollout } = await api
    .get<HistoryJson>(stackPath(stack, 'history'))
    .catch(explainOlder)
  const rows = Revisions.map(({ Failure, Obstacle, IsPromoted, ...revision }) => {
    const isCurrent = revision.Revision === Current
    const errors = [
      Failure || (isCurrent && Rollout.Failure),
      Obstacle && `cannot be restored: ${Obstacle}`,
    ]
    const notes = [isCurrent && 'current', IsPromoted && 'promoted'].filter(Boolean).join(', ')
    const fields = {
      ...revision,
      Current: isCurrent,
      Status: `${revision.State}${notes && ` (${notes})`}`,
      CreatedSince: `${formatHumanDuration(io.now() - Date.parse(revision.CreatedAt))} ago`,
      Error: errors.filter(Boolean).join('; '),
    }
    return { fields }
  })
  const format = listFormat(historyForm, { format: flags.text('format'), isQuiet: false })
  writeList(io.stdout, { form: historyForm, format, rows })
  return undefined
}

interface PromotedJson extends WarningsJson {
  readonly Revision: number
  readonly Repeated?: true
}

export async function promoteStack(typed: CommandContext): Promise<undefined> {
  const context = withOwnFlags(typed)
  const { api, args, flags, io } = context
  const [stack = '', text] = args
  checkStackName(stack)
  const body = {
    ...revisionField(stack, text),
    Force: flags.isOn('force'),
    DryRun: flags.isOn('dry-run'),
    ...guardFields(context),
    ...nowField(context),
  }
  const answer = await api
    .post<PromotedJson>(stackPath(stack, 'promote'), { body })
    .catch((error: unknown) => explainOlder(error, 'pilots'))
  const { Revision: revision, Repeated } = answer
  writeWarnings(io, answer)
  const subject = `revision ${revision} of stack ${stack}`
  const verb = body.DryRun ? 'Would promote' : 'Promoting'
  writeLine(
    io.stdout,
    Repeated ? `All nodes already get ${subject}` : `${verb} ${subject} to all nodes`,
  )
  if (body.DryRun) return undefined
  const changes = [...(await servicesByName(api, stack))].map(([name, before]) => ({
    id: before.ID,
    name,
    before,
    isChanged: true,
  }))
  await followDeployment(context, { stack, revision, changes, isPilot: true })
  return undefined
}

export async function rollBackStack(typed: CommandContext): Promise<undefined> {
  const context = withOwnFlags(typed)
  const { api, args, flags, io } = context
  const [stack = '', text] = args
  checkStackName(stack)
  const asked = revisionField(stack, text)
  const deployed = await servicesByName(api, stack)
  const body = { ...asked, DryRun: flags.isOn('dry-run'), ...nowField(context) }
  const applied = await api
    .post<AppliedJson>(stackPath(stack, 'rollback'), { body })
    .catch(explainOlder)
  const { Revision: revision, Refusals } = applied
  writeLine(
    io.stdout,
    `${body.DryRun ? 'Would roll' : 'Rolling'} stack ${stack} back to revision ${revision}`,
  )
  if (writeChanges(io, io.stdout, body.DryRun ? applied : redactPlan(applied)) === 0)
    writeLine(io.stdout, 'Nothing changes, because the stack already runs these settings')
  writePlanWarnings(io, applied)
  throwAll(Refusals.map(({ Service, Message }) => `service ${Service}: ${Message}`))
  if (body.DryRun) return undefined
  const changes = (await changesOf(api, { stack, applied, deployed })).map((change) => ({
    ...change,
    isRollback: true,
  }))
  await followDeployment(context, { stack, revision, changes })
  return undefined
}

/** An older manager passes an unknown request to its engine. */
function explainOlder(error: unknown, feature = 'revisions of stacks'): never {
  if (!isMissingRoute(error)) throw error
  throw exitError(`a manager runs a version of Skep without ${feature}: upgrade all managers`, 1)
}

function revisionField(stack: string, text: string | undefined): { readonly Revision?: number } {
  if (text === undefined) return {}
  if (/^\d{1,9}$/.test(text)) return { Revision: Number(text) }
  throw exitError(
    `invalid revision ${JSON.stringify(text)}: specify a number from "agent stack history ${stack}"`,
    1,
  )
}

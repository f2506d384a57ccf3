// Implements `stack diff`, which shows the plan of `stack deploy` without changing anything.

import type { CommandContext } from '../command.ts'
import { writeLine, writeWarning } from '../messages.ts'
import { type ListForm, writeFormatted } from '../output/list.ts'
import { warnOfOtherProject } from './project-names.ts'
import { resolveStack } from './resolve/stack-resolve.ts'
import { changesOf, fetchPlan, refusalOf, writeChanges, writePlanWarnings } from './stack-plan.ts'
import { spareUnselected } from './unselected-services.ts'
import { withOwnFlags } from './up-flags.ts'

const changeForm: ListForm = {
  typeName: '*stack.changeContext',
  headings: { Action: 'ACTION', Kind: 'KIND', Name: 'NAME', Details: 'DETAILS', Orphan: 'ORPHAN' },
  table: 'table {{.Action}}\t{{.Kind}}\t{{.Name}}\t{{.Orphan}}',
}

export async function diffStack(typed: CommandContext): Promise<number> {
  const context = withOwnFlags(typed)
  const { flags, io } = context
  const resolved = await spareUnselected(context, await resolveStack(context, { isPreview: true }))
  const { loaded } = resolved
  const { plan } = await fetchPlan(context, resolved)
  const format = flags.text('format')
  const rows = changesOf(plan).map((change) => ({ fields: { ...change } }))
  const refusal = plan.Refusals.length > 0 ? refusalOf(loaded, plan).message : resolved.refusal
  // A job, and a service that has failed or was rolled back, is updated although its settings stay.
  const repeated = plan.Steps.flatMap(({ Action, Name }) => (Action === 'repeat' ? Name : []))
  if (format !== '') writeFormatted(io.stdout, { form: changeForm, format, rows })
  else if (rows.length > 0) writeChanges(io, io.stdout, plan)
  else if (refusal === undefined)
    writeLine(
      io.stdout,
      repeated.length === 0
        ? `Nothing would change in stack ${loaded.stack}`
        : `No settings would change in stack ${loaded.stack}, but a deployment would apply them again to ${repeated.join(', ')}`,
    )
  await warnOfOtherProject(context, loaded, [...resolved.deployed.values()])
  writePlanWarnings(io, plan)
  if (refusal !== undefined) {
    writeWarning(io, 'This deployment would be refused:')
    writeLine(io.stderr, refusal)
  }
  return flags.isOn('exit-code') && rows.length > 0 ? 1 : 0
}

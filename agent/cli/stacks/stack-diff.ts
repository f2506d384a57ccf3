// Implements `stack diff`, which shows the plan of `stack deploy` without changing anything.

import type { CommandContext } from '../command.ts'
import { writeLine, writeWarning } from '../messages.ts'
import { fetchPlan, refusalOf, writeChanges, writePlanWarnings } from './stack-plan.ts'
import { resolveStack } from './stack-resolve.ts'
import { withOwnFlags } from './up-flags.ts'

export async function diffStack(typed: CommandContext): Promise<number> {
  const context = withOwnFlags(typed)
  const { flags, io } = context
  const resolved = await resolveStack(context, { isPreview: true })
  const { plan } = await fetchPlan(context, resolved)
  const count = writeChanges(io, io.stdout, plan)
  if (count === 0) writeLine(io.stdout, `Nothing would change in stack ${resolved.loaded.stack}`)
  writePlanWarnings(io, plan)
  if (plan.Refusals.length > 0) {
    writeWarning(
      io,
      `This deployment would be refused:\n${refusalOf(resolved.loaded, plan).message}`,
    )
  }
  return flags.isOn('exit-code') && count > 0 ? 1 : 0
}

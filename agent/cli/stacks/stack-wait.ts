// Waits for the services of a deployment or a rollback. With --rollback-on-failure, the leader decides
// whether the revision has failed and returns the stack, and the client only reports that.

import { equal } from '../../../core/base/equal.ts'
import { CodedError, hasCode } from '../../../core/base/error.ts'
import { parseDuration } from '../../../core/base/time.ts'
import { isOnEachNode } from '../../../core/object/node-scope.ts'
import type { HistoryJson } from '../../../core/stack/history-json.ts'
import type { PlanJson } from '../../../core/stack/plan-json.ts'
import type { ApiClient } from '../api.ts'
import type { ServiceJson } from '../api-json.ts'
import { type CommandContext, exitError } from '../command.ts'
import { parseBool } from '../flags/number.ts'
import { showHosts, warnOfHosts } from '../hosts/service-hosts.ts'
import { writeLine } from '../messages.ts'
import type { WaitOptions, WaitResult } from '../services/progress.ts'
import { checkWait, waitOnServices } from '../services/progress.ts'
import type { ServiceChange } from '../services/service-watch.ts'
import { pollWithinLimit, shouldWait } from '../wait-limit.ts'
import { isSettled, waitOnFleet } from './fleet-wait.ts'
import { servicesByName, stackPath } from './stack-list.ts'
import { writePlanWarnings } from './stack-plan.ts'

type StackChange = ServiceChange & { readonly isOnEachNode?: boolean }

interface Deployed {
  readonly stack: string
  readonly revision: number | undefined
  readonly changes: readonly StackChange[]
  /** True for the deployment or the promotion of a pilot. */
  readonly isPilot?: boolean
}

/** With --rollback-on-failure, a service that neither starts nor fails counts as failed after this time. */
const guardedTimeoutDefault = '10m'

/** Returns the fields of a request that stand for --rollback-on-failure. */
export function guardFields({ flags }: CommandContext): {
  readonly RollbackOnFailure: boolean
  readonly Timeout: number
} {
  const isGuarded = flags.isOn('rollback-on-failure')
  const timeout = flags.text('timeout') || guardedTimeoutDefault
  return { RollbackOnFailure: isGuarded, Timeout: isGuarded ? parseDuration(timeout) : 0 }
}

export function nowField({ flags }: CommandContext): { readonly Now?: true } {
  return flags.isOn('now') ? { Now: true } : {}
}

/** The advice is optional, so it must not delay the result for long. */
const adviceMsMax = 5_000

/** Returns the services of an applied plan. `deployed` has them as they were before. */
export async function changesOf(
  api: ApiClient,
  {
    stack,
    applied,
    deployed,
  }: {
    readonly stack: string
    readonly applied: PlanJson
    readonly deployed: ReadonlyMap<string, ServiceJson>
  },
): Promise<readonly StackChange[]> {
  const services = await servicesByName(api, stack)
  return applied.Steps.flatMap(({ Action, Kind, Name: name }) => {
    const now =
      Kind === 'service' && Action !== 'move' && Action !== 'remove'
        ? services.get(name)
        : undefined
    if (now === undefined) return []
    const before = Action === 'create' ? undefined : deployed.get(name)
    return {
      id: now.ID,
      name,
      before,
      isOnEachNode: isOnEachNode(now.Spec?.Labels ?? {}),
      isChanged: Action === 'update' || !equal(before?.Spec, now.Spec),
    }
  })
}

/** Waits if the flags ask for it, and reports the state of the services' host names. */
export async function followDeployment(context: CommandContext, deployed: Deployed): Promise<void> {
  const { flags } = context
  const ids = deployed.changes.map(({ id }) => id)
  const isGuarded = flags.isOn('rollback-on-failure')
  const isWaiting = isGuarded
    ? !flags.isSet('detach') || !parseBool(flags.text('detach'))
    : shouldWait(context)
  if (!isWaiting) {
    if (context.io.stdout.isTty && !flags.isSet('detach') && !flags.isOn('quiet'))
      await glance(context, deployed)
    return warnOfHosts(context, ids)
  }
  const options = { isQuiet: flags.isOn('quiet') }
  if (isGuarded) await followGuarded(context, deployed)
  else {
    const { ending, errors } = await waitOnStack(context, deployed, options)
    checkWait({
      ending,
      errors: errors.length === 0 ? [] : [...errors, ...(await adviceAfter(context, deployed))],
    })
  }
  await showHosts(context, ids, options)
}

/** A user at a terminal watches a deployment for this long, unless a flag says otherwise. */
const glanceTimeout = '1m'

/** Shows how a deployment goes. The command has not been asked to wait, so nothing here changes its exit status. */
async function glance(context: CommandContext, deployed: Deployed): Promise<void> {
  const { flags, io } = context
  const text = (name: string): string => (name === 'timeout' ? glanceTimeout : flags.text(name))
  const limited = { ...context, flags: { ...flags, text } }
  const { ending, errors } = await waitOnStack(limited, deployed, {
    isQuiet: false,
    isBrief: true,
  }).catch((error: unknown): WaitResult => {
    if (error instanceof CodedError) return { ending: 'interrupted', errors: [error.message] }
    throw error
  })
  const advice =
    ending === 'finished' && errors.length > 0 ? await adviceAfter(context, deployed) : []
  for (const line of [...errors, ...advice]) writeLine(io.stderr, line)
  if (ending === 'timeout')
    writeLine(
      io.stderr,
      `The deployment continues in the background. Run "agent stack ps ${deployed.stack}" to follow it.`,
    )
}

/** Only the leader knows which nodes of a fleet are held, and how many may fail. */
function waitOnStack(
  context: CommandContext,
  deployed: Deployed,
  options: WaitOptions,
): Promise<WaitResult> {
  const { stack, revision, changes, isPilot } = deployed
  return revision !== undefined && (isPilot || changes.some(({ isOnEachNode }) => isOnEachNode))
    ? waitOnFleet(context, { stack, revision, ids: changes.map(({ id }) => id) }, options)
    : waitOnServices(
        context,
        changes.map((each) => ({ ...each, isOfDeployment: revision !== undefined })),
        options,
      )
}

/** Says how to undo a failed deployment, or that the errors belong to a later one. */
async function adviceAfter(
  { api }: CommandContext,
  { stack, revision }: Deployed,
): Promise<readonly string[]> {
  if (revision === undefined) return []
  const signal = AbortSignal.timeout(adviceMsMax)
  const history = await api
    .get<HistoryJson>(stackPath(stack, 'history'), { signal })
    .catch(() => undefined)
  if (history === undefined) return []
  const { Current, Revisions, Rollout } = history
  if (Current !== revision)
    return [
      `Revision ${revision} was replaced by revision ${Current} during the wait, so these errors may not be its own.`,
    ]
  const canUndo =
    Rollout.Kind === 'deploy' &&
    Revisions.some((each) => each.Revision < revision && each.State !== 'failed')
  return canUndo ? [`To undo the whole deployment, run "agent stack rollback ${stack}".`] : []
}

async function followGuarded(context: CommandContext, deployed: Deployed): Promise<void> {
  const { stack, revision } = deployed
  const { api, flags, io } = context
  let history: HistoryJson | undefined
  /** Reads the history, and reports whether it passes the test. An election only delays the answer. */
  const check =
    (test: (now: HistoryJson) => boolean) =>
    async (signal: AbortSignal): Promise<boolean> => {
      history = await api
        .get<HistoryJson>(stackPath(stack, 'history'), { signal })
        .catch((error: unknown) => {
          if (hasCode(error, 'unavailable')) return undefined
          throw error
        })
      return history !== undefined && test(history)
    }
  const until = async (test: (now: HistoryJson) => boolean): Promise<HistoryJson> => {
    const ending = await pollWithinLimit(context, check(test))
    if (ending === 'finished' && history !== undefined) return history
    const text = `the cluster has not finished with stack ${stack}, and continues in the background: run "agent stack history ${stack}" to see the result`
    throw exitError(text, ending === 'interrupted' ? 130 : 1)
  }
  const isLost = ({ Current, Rollout }: HistoryJson): boolean =>
    Current !== revision || Rollout.State === 'failed'
  const result = await waitOnStack(context, deployed, {
    isQuiet: flags.isOn('quiet'),
    shouldStop: check(isLost),
  })
  if (result.ending === 'interrupted') checkWait(result)
  const judged = await until((now) => isLost(now) || isSettled(now))
  // The leader's limit leaves out the monitoring, so it may accept what took too long for the client.
  if (!isLost(judged)) return result.ending === 'timeout' ? undefined : checkWait(result)
  const { Current, Rollout, Revisions } = judged
  const failed = `revision ${revision} of stack ${stack} failed`
  if (Current === revision) {
    const why =
      Rollout.ReturnProblem ||
      'it has no other good revision, or was changed by hand in the meantime'
    throw exitError(`${failed}: ${Rollout.Failure}\nThe stack was not rolled back: ${why}`, 1)
  }
  if (Rollout.Kind !== 'return')
    throw exitError(
      `revision ${revision} of stack ${stack} was replaced by revision ${Current} before it had proved itself`,
      1,
    )
  const reason = Revisions.find((each) => each.Revision === revision)?.Failure
  writeLine(
    io.stderr,
    `Revision ${revision} failed: ${reason}\nRolling stack ${stack} back to revision ${Current}`,
  )
  writePlanWarnings(io, Rollout)
  // A fleet's release ends at its first crash, so the task is usually gone before its log can be quoted.
  const added = deployed.changes.find(
    ({ name, before, isOnEachNode }) =>
      isOnEachNode && !before && reason?.split(/[ :]/, 1)[0] === name,
  )
  if (added !== undefined)
    writeLine(
      io.stderr,
      `The rollback removes the new service ${added.name} with its logs. To read them, deploy with --wait instead of --rollback-on-failure.`,
    )
  const { Failure } = (await until(isSettled)).Rollout
  const outcome =
    Failure === ''
      ? `the stack runs revision ${Current} again`
      : `the rollback to revision ${Current} failed too: ${Failure}`
  throw exitError(`${failed}, and ${outcome}`, 1)
}

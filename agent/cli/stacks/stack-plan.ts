// Asks the manager for the plan of a deployment, and prints plans.
//
//   + config shop_motd
//   ~ service shop_web
//       TaskTemplate.ContainerSpec.Image: "shop/web:1.0" -> "shop/web:2.0"
//   - service shop_old (with --prune)

import type { CodedError } from '../../../core/base/error.ts'
import { formatPlace } from '../../../core/compose/place.ts'
import { newFileId } from '../../../core/object/stack-revision.ts'
import { formatPlan, type PlanJson, type StepJson } from '../../../core/stack/plan-json.ts'
import { redactDifferences } from '../../../core/stack/redacted-differences.ts'
import { isUnknownRoute } from '../api.ts'
import type { CliIo, CliOutput } from '../cli-io.ts'
import type { CommandContext } from '../command.ts'
import { exitError } from '../command.ts'
import { writeRemarks } from '../messages.ts'
import { type Colour, paint } from '../output/colour.ts'
import { asLines } from '../output/terminal-text.ts'
import type { LoadedFiles } from './resolve/compose-files.ts'
import { combineProblems } from './resolve/source-file.ts'
import type { ResolvedStack } from './resolve/stack-resolve.ts'
import { stackPath } from './stack-list.ts'

/** The response to a deployment or a rollback. An older leader stores no revision. */
export interface AppliedJson extends PlanJson {
  readonly Revision?: number
}

interface FetchedPlan {
  readonly plan: PlanJson
  /** True if the manager is too old to compute the plan. */
  readonly isOlder: boolean
}

export async function fetchPlan(
  context: CommandContext,
  resolved: ResolvedStack,
): Promise<FetchedPlan> {
  const fetched = await requestPlan(context, resolved)
  if (!context.flags.isSet('only') || fetched.plan.Pilot) return fetched
  throw exitError(
    'the manager is too old for --only, and would deploy to all nodes: upgrade all managers',
    1,
  )
}

async function requestPlan(context: CommandContext, resolved: ResolvedStack): Promise<FetchedPlan> {
  const {
    loaded: { stack },
    files,
    request,
  } = resolved
  // An object that has not been uploaded needs some ID to be a valid reference.
  const body = request(files.map((each) => ({ ...each, id: each.id || newFileId })))
  try {
    return {
      plan: await context.api.post<PlanJson>(stackPath(stack, 'plan'), { body }),
      isOlder: false,
    }
  } catch (error) {
    if (!isUnknownRoute(error)) throw error
    const { planLocally } = await import('./older-leader.ts')
    return { plan: formatPlan((await planLocally(context, stack, body)).plan), isOlder: true }
  }
}

/** Returns the refusals of a plan as one error, in which those of a service point to its line. */
export function refusalOf({ stack, locate }: LoadedFiles, { Refusals }: PlanJson): CodedError {
  return combineProblems(
    Refusals.map(({ Service, Place, Message }) => {
      if (Service === '') return Message
      const place = ['services', Service.slice(stack.length + 1), ...Place]
      return locate({ place, message: `${formatPlace(place)}: ${Message}` })
    }),
  )
}

const signs: Partial<Record<StepJson['Action'], readonly [string, Colour]>> = {
  create: ['+', 'green'],
  update: ['~', 'yellow'],
  replace: ['~', 'yellow'],
  remove: ['-', 'red'],
}

/** Returns the steps of a plan that change something. An orphan is removed only with --prune. */
export function changesOf({
  Steps,
  Orphans,
}: PlanJson): readonly (StepJson & { readonly Orphan: boolean })[] {
  const steps = Steps.filter(({ Action }) => signs[Action] !== undefined)
  return [
    ...steps.map((step) => ({ ...step, Orphan: false })),
    ...Orphans.map(
      (Name) => ({ Action: 'remove', Kind: 'service', Name, Details: [], Orphan: true }) as const,
    ),
  ]
}

/** Hides possible passwords. Only a user who asks for a preview sees all values. */
export function redactPlan(plan: PlanJson): PlanJson {
  const Steps = plan.Steps.map((step) => ({ ...step, Details: redactDifferences(step.Details) }))
  return { ...plan, Steps }
}

/** Prints the differences of a plan, and returns their number. */
export function writeChanges(io: CliIo, output: CliOutput, plan: PlanJson): number {
  const texts = changesOf(plan).flatMap(({ Action, Kind, Name, Details, Orphan }) => {
    const [sign, colour] = signs[Action] ?? []
    if (colour === undefined) return []
    const isFile = Kind === 'secret' || Kind === 'config'
    const detail = isFile ? Details[0] : Orphan ? 'with --prune' : undefined
    const remark = Action === 'replace' ? 'its tasks are restarted' : detail
    const text = `${sign} ${Kind} ${Name}${remark === undefined ? '' : ` (${remark})`}`
    const details = isFile ? [] : Details.map((each) => `    ${each}`)
    return asLines([paint(io, output, { text, colour }), ...details])
  })
  for (const text of texts) output.write(text)
  return texts.length
}

export function writePlanWarnings(io: CliIo, { Warnings }: Pick<PlanJson, 'Warnings'>): void {
  writeRemarks(io, Warnings)
}

// Decides which rules a command applies to a stack. The first of these sources decides: the flag
// --rules, the deployed stack, the key x-skep-rules, the data of a removed stack, and the signs in core/compose/rules-choice.ts.

import { defined } from '../../../../core/base/defined.ts'
import { CodedError } from '../../../../core/base/error.ts'
import type { ComposeFile } from '../../../../core/compose/compose-file.ts'
import { isMapping } from '../../../../core/compose/reader.ts'
import {
  rulesKey,
  rulesLabels,
  rulesTitles,
  type StackRules,
  type StoredRules,
  stackRules,
  storedRules,
} from '../../../../core/compose/rules.ts'
import { chooseRules, type RulesChoice } from '../../../../core/compose/rules-choice.ts'
import type { Json } from '../../../../core/compose/stack-json.ts'
import { eachNodeKey } from '../../../../core/object/node-scope.ts'
import { editionLabel, rulesLabel } from '../../../../core/object/stack.ts'
import type { CliIo } from '../../cli-io.ts'
import { type CommandContext, exitError } from '../../command.ts'
import type { FlagValues } from '../../flags/flags.ts'
import { writeLine, writeWarning } from '../../messages.ts'
import { readLeftStack, stackServices } from '../stack-list.ts'
import { formatFinding, hasPlace, type Source } from './source-file.ts'

/** The cluster's answer about the rules of a stack. `stored` is absent for a new stack. */
export interface DeployedRules {
  readonly stored?: StoredRules
  /** The rules of a removed stack of this name, whose data still exists. */
  readonly left?: StackRules
  /** The machine and the directory from which that stack was deployed. */
  readonly leftOrigin?: string
  readonly hasEdition?: boolean
  /** The labels of the deployed services, by their names. */
  readonly labels?: ReadonlyMap<string | undefined, Readonly<Record<string, string>> | undefined>
  /**
   * The reason why the cluster did not answer. `labelsOfRules` throws it later, so that problems in
   * the files are reported even without a cluster.
   */
  readonly failure?: CodedError
}

/** Returns the value of --rules. */
export function askedRules(flags: FlagValues): StackRules | undefined {
  if (!flags.isSet('rules')) return undefined
  const text = flags.text('rules')
  const rules = stackRules.find((name) => name === text)
  if (rules !== undefined) return rules
  throw exitError(`invalid value ${JSON.stringify(text)} for --rules: use compose or swarm`, 1)
}

export async function readDeployed({ api }: CommandContext, stack: string): Promise<DeployedRules> {
  if (stack === '') return {}
  try {
    const services = await stackServices(api, stack)
    // An older manager refuses the edition's label to access keys, because it does not know the label.
    if (services.length === 0) {
      const answer = await readLeftStack(api, stack)
      const left = stackRules.find((each) => each === answer.Rules)
      return {
        hasEdition: !(await api.isOlderThan('0.3.0')),
        ...defined({ left, leftOrigin: answer.Origin }),
      }
    }
    const labels = services.map(({ Spec: spec }) => spec?.Labels)
    return {
      labels: new Map(services.map(({ Spec }) => [Spec?.Name, Spec?.Labels])),
      stored: storedRules(labels),
      hasEdition: labels.some((each) => each?.[editionLabel]),
    }
  } catch (error) {
    if (error instanceof CodedError) return { failure: error }
    throw error
  }
}

interface RulesSources {
  readonly sources: ReadonlyMap<string, Source>
  readonly isDiscovered: boolean
  readonly hasFileFlag: boolean
  readonly asked: StackRules | undefined
  readonly stored: StoredRules | undefined
  readonly left: StackRules | undefined
  readonly isDeploying: boolean
}

/** Decides on the rules, and prints them with the reason, unless a deployment keeps them. `subject` starts the printed sentence. */
export function decideRules(io: CliIo, subject: string, from: RulesSources): RulesChoice {
  const sources = [...from.sources.values()]
  const stated = sources.map(statedRules).findLast((each) => each !== undefined)
  const choice: RulesChoice =
    from.asked !== undefined
      ? { rules: from.asked, reason: `--rules ${from.asked} was given` }
      : from.stored !== undefined
        ? { rules: from.stored.rules, reason: 'it was deployed with them' }
        : (stated ?? inferRules(sources, from))
  const { rules, reason, isDoubtful } = choice
  const loss = isDoubtful ? ', for example to keep the data in anonymous volumes' : ''
  const other = rules === 'swarm' ? 'compose' : 'swarm'
  // Under Swarm's rules, the nodes of a fleet would not get the project's files.
  const isSettled = rules === 'compose' && sources.some(({ data }) => hasPlace(data, [eachNodeKey]))
  const hint =
    (from.asked ?? from.stored) === undefined && !isSettled
      ? ` Use --rules ${other} to change this${loss}.`
      : ''
  if (rules !== from.stored?.rules || !from.isDeploying)
    writeLine(io.stderr, `${subject} follows ${rulesTitles[rules]} because ${reason}.${hint}`)
  if (from.asked === undefined && stated !== undefined && stated.rules !== rules)
    writeWarning(
      io,
      `${rulesKey} does not change a deployed stack. To switch, deploy it once with --rules ${other}.`,
    )
  return choice
}

/** The other rules would look for the data in other places. A fleet needs Compose's rules in any case. */
function inferRules(sources: readonly Source[], from: RulesSources): RulesChoice {
  const choice = chooseRules(sources, from)
  const isFleet =
    choice.rules === 'compose' && sources.some(({ data }) => hasPlace(data, [eachNodeKey]))
  if (from.left === undefined || from.left === choice.rules || isFleet) return choice
  return { rules: from.left, reason: 'its existing data was written under them' }
}

function statedRules(source: Source): RulesChoice | undefined {
  const value = isMapping(source.data) ? source.data[rulesKey] : undefined
  if (value === undefined) return undefined
  const rules = stackRules.find((name) => name === value)
  if (rules !== undefined) return { rules, reason: `${source.path} sets ${rulesKey}` }
  const message = `${rulesKey} must be compose or swarm, not ${JSON.stringify(value)}`
  throw exitError(formatFinding(source, { place: [rulesKey], message }), 1)
}

/**
 * Returns the service labels that record the rules of the stack. Throws if the rules of a deployed
 * stack could not be read, because the files may then have been read with the wrong rules.
 */
export function labelsOfRules({
  deployed,
  file,
}: {
  readonly deployed: DeployedRules
  readonly file: ComposeFile
}): Readonly<Record<string, string>> {
  if (deployed.failure !== undefined) throw deployed.failure
  const edition = file.edition && { [editionLabel]: String(file.edition) }
  return { ...rulesLabels(file.rules ?? 'swarm', deployed.stored), ...edition }
}

/** Returns a service spec whose rules label is replaced with the result of `labelsOfRules`. */
export function withLabels(spec: Json, labels: Readonly<Record<string, string>>): Json {
  const { [rulesLabel]: _, ...others } = isMapping(spec['Labels']) ? spec['Labels'] : {}
  return { ...spec, Labels: { ...others, ...labels } }
}

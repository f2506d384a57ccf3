// Finds or suggests the full name of a stack's service. A Compose file calls a service "web", but the cluster
// calls it "shop_web", so users often type the short name.

import { CodedError } from '../../../core/base/error.ts'
import type { ApiClient } from '../api.ts'
import type { ServiceJson } from '../api-json.ts'
import type { CliCommand } from '../command.ts'

/** The commands that can be given a guessed name without any risk. */
const readingCommands = ['inspect', 'ps', 'top']

/**
 * Wraps a command whose arguments name only services, as NAME, NAME.SLOT or NAME=REPLICAS. In a
 * project's directory, the command accepts "web" for the stack service "shop_web".
 */
export function withShortNames(command: CliCommand): CliCommand {
  const run: CliCommand['run'] = async (context) => {
    const { resolveServiceNames } = await import('../tasks/resolve-name.ts')
    const isChange = !readingCommands.includes(command.name)
    const names = await resolveServiceNames(context, namesOf(command, context.args), { isChange })
    const args = [...names, ...context.args.slice(names.length)]
    return withNameHints(command).run({ ...context, args })
  }
  return { ...command, run }
}

/** In a command such as `exec`, the arguments after the first are the command to run. */
function namesOf(command: CliCommand, args: readonly string[]): readonly string[] {
  return command.isInterspersed === false ? args.slice(0, 1) : args
}

/**
 * If the command fails because of a short name outside the project's directory, the error suggests the
 * full name, and keeps its message and exit code.
 */
export function withNameHints(command: CliCommand): CliCommand {
  const run: CliCommand['run'] = async (context) => {
    try {
      return await command.run(context)
    } catch (error) {
      if (!(error instanceof CodedError)) throw error
      const words = error.code === 'conflict' ? [] : error.message.split(/[^\w-]+/)
      const mentioned = namesOf(command, context.args).filter((arg) =>
        words.includes(splitArgument(arg).name),
      )
      const hints = await findFullNames(context.api, mentioned)
      if (hints.length === 0) throw error
      const list = hints.map((hint) => `    ${hint}`).join('\n')
      const message = `${error.message}\n\nDid you mean this?\n${list}`
      throw new CodedError(error.code, message, { detail: error.detail })
    }
  }
  return { ...command, run }
}

/**
 * Returns the full names of the stack services that the arguments might mean, such as "shop_web"
 * for "web". Arguments that already name a service are skipped.
 */
async function findFullNames(api: ApiClient, args: readonly string[]): Promise<readonly string[]> {
  if (args.length === 0) return []
  let names: readonly string[]
  try {
    const services = await api.get<readonly ServiceJson[]>('/services')
    names = services.map((service) => service.Spec?.Name ?? '').toSorted()
  } catch (error) {
    // The hint is optional, and must not hide the command's own error.
    if (error instanceof CodedError) return []
    throw error
  }
  return args.flatMap((arg) => {
    const { name, suffix } = splitArgument(arg)
    if (names.includes(name)) return []
    return names.filter((full) => full.endsWith(`_${name}`)).map((full) => `${full}${suffix}`)
  })
}

function splitArgument(arg: string): { readonly name: string; readonly suffix: string } {
  const name = arg.replace(/[.=].*/s, '')
  return { name, suffix: arg.slice(name.length) }
}

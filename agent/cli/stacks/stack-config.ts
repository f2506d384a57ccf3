// Implements `stack config`, which checks the Compose files and prints them as one file.

import { defined } from '../../../core/base/defined.ts'
import { versionNewest } from '../../../core/compose/format.ts'
import { escapeVariables } from '../../../core/compose/interpolate.ts'
import { rulesKey } from '../../../core/compose/rules.ts'
import { chooseRules } from '../../../core/compose/rules-choice.ts'
import type { CommandContext } from '../command.ts'
import { type LoadedFiles, loadFiles } from './compose-files.ts'
import { checkStack } from './stack-check.ts'
import { formatYaml } from './yaml.ts'

/** Runs `stack config`. */
export async function showConfig(context: CommandContext): Promise<undefined> {
  const { flags, io } = context
  const isInterpolating = !flags.isOn('skip-interpolation')
  const loaded = await loadFiles(context, { isInterpolating, isForCluster: false })
  // The command takes no stack name, and `stack deploy` may later be given any name. The shortest
  // name therefore stands in for a name that only comes from the directory of a named file.
  const stack = (loaded.isDiscovered ? loaded.stack : loaded.file.name) || 's'
  if (isInterpolating) await checkStack(io, { ...loaded, stack })
  // With --compose-file, `$` is escaped only on request, because scripts written for Docker expect
  // unescaped output. Such scripts either read values from the output or replace each `$` with `$$`
  // themselves.
  const isAsked = flags.isSet('escape-dollars') ? flags.isOn('escape-dollars') : loaded.isDiscovered
  const file = printedFile(loaded)
  io.stdout.write(formatYaml(isAsked && isInterpolating ? escapeVariables(file) : file))
  return undefined
}

/**
 * Returns a document that gets the same rules when it is deployed. A stack file that needs no key for
 * this is printed as Docker prints it.
 */
function printedFile({ file, isDiscovered, stack }: LoadedFiles): object {
  const { rules, version, name, ...rest } = file
  const data = {
    version,
    ...defined({ name: isDiscovered && stack !== '' ? stack : name }),
    ...rest,
  }
  const evident = chooseRules([{ path: '', data }], { isDiscovered: false }).rules
  if (rules === 'swarm' && evident === 'swarm' && !(rulesKey in file)) return data
  // Docker accepts extension keys only from version 3.4.
  const extensible = /^3\.[0-3]$/.test(version) ? versionNewest : version
  return { ...data, version: extensible, [rulesKey]: rules }
}

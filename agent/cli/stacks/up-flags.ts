// Translates the flags of `docker compose up` into Skep's own flags and settings.

import { type CommandContext, exitError } from '../command.ts'
import { type FlagValues, flagValues } from '../flags/flags.ts'
import { readSeconds } from '../flags/number.ts'
import { writeWarning } from '../messages.ts'
import type { LoadedFiles } from './resolve/compose-files.ts'

const conflicts = [
  ['build', 'no-build'],
  ['build', 'images'],
  ['pull', 'images'],
  ['timeout', 'wait-timeout'],
  ['compose-file', 'file'],
] as const

/** Returns the context as if the user had typed --compose-file, --detach, --timeout and STACK. */
export function withOwnFlags(context: CommandContext): CommandContext {
  const { args, flags } = context
  for (const [one, other] of conflicts) {
    if (flags.isSet(one) && flags.isSet(other))
      throw exitError(`conflicting options: cannot specify both --${one} and --${other}`, 1)
  }
  const name = flags.text('project-name')
  if (name !== '' && args.some((each) => each !== name)) {
    throw exitError(
      `the stack is named both ${name} and ${args[0]}: the argument is the name of the stack, not of a service; "agent stack deploy --service NAME" deploys one service`,
      1,
    )
  }
  const own = new Map<string, readonly string[]>()
  // A value of --compose-file is a comma-separated list.
  const paths = flags.all('file').map((path) => `"${path.replaceAll('"', '""')}"`)
  if (paths.length > 0) own.set('compose-file', paths)
  if (flags.isOn('wait')) own.set('detach', ['false'])
  if (flags.isSet('wait-timeout')) {
    const seconds = readSeconds(flags.text('wait-timeout'))
    if (seconds < 0)
      throw exitError(`--wait-timeout ${seconds}: the duration cannot be negative`, 125)
    own.set('timeout', [`${seconds}s`])
  }
  const added = flagValues([], own)
  const of = (flag: string): FlagValues => (own.has(flag) ? added : flags)
  return {
    ...context,
    args: name === '' ? args : [name],
    flags: {
      all: (flag) => of(flag).all(flag),
      text: (flag) => of(flag).text(flag),
      isOn: (flag) => of(flag).isOn(flag),
      isSet: (...names) => names.some((flag) => of(flag).isSet(flag)),
      given: flags.given,
    },
  }
}

/** Warns if the argument, which Compose takes for a service, is about to name a new stack. */
export function warnOfServiceArgument(
  { args: [name], flags, io }: CommandContext,
  { file, leftOut, deployed }: LoadedFiles,
): void {
  if (name === undefined || flags.isSet('project-name') || deployed.stored || deployed.failure)
    return
  const keys = [...Object.keys(file.services), ...leftOut]
  // A stack file with one service is commonly deployed under the name of that service.
  if (!keys.includes(name) || (keys.length === 1 && flags.isSet('compose-file'))) return
  writeWarning(
    io,
    `${name} is a service of the project, but the argument names the stack, so this command creates a new stack ${name}. To deploy only that service and its dependencies, use --service ${name} instead.`,
  )
}

/** Returns the files with the value of --pull as the `pull_policy` of every service. */
export function withPullPolicy(flags: FlagValues, loaded: LoadedFiles): LoadedFiles {
  const policy = flags.text('pull') || 'policy'
  if (policy === 'policy') return loaded
  if (!['always', 'missing', 'never'].includes(policy)) {
    const text = `invalid value ${JSON.stringify(policy)} for --pull: use always, missing or never`
    throw exitError(text, 1)
  }
  const services = Object.entries(loaded.file.services).map(([key, service]) => [
    key,
    { ...service, pull_policy: policy },
  ])
  return { ...loaded, file: { ...loaded.file, services: Object.fromEntries(services) } }
}

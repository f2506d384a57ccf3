// Implements `login` and `logout`. The cluster stores one set of credentials per registry, and all
// nodes use these credentials. In contrast, `docker login` affects only one machine.

import { decodeTextFile } from '../../../core/base/text-file.ts'
import { registryOf } from '../../../core/spec/registry-login.ts'
import type { CliIo } from '../cli-io.ts'
import { type CommandContext, exitError, isListVerb } from '../command.ts'
import { promptForSecret, writeLine, writeWarning } from '../messages.ts'
import { type ListForm, writeFormatted } from '../output/list.ts'
import { formatHumanDuration } from '../output/units.ts'

interface LoginJson {
  readonly Registry?: string
  readonly Username?: string
  readonly UpdatedAt?: string
}

/**
 * The size limit of a password. It is large enough for the access tokens of all cloud providers.
 */
const passwordBytesMax = 64 * 1024

const loginForm: ListForm = {
  typeName: '*login.loginContext',
  headings: {
    Registry: 'REGISTRY',
    Username: 'USERNAME',
    Updated: 'UPDATED',
    UpdatedAt: 'UPDATED AT',
  },
  table: 'table {{.Registry}}\t{{.Username}}\t{{.Updated}}',
}

export async function logIn(context: CommandContext): Promise<undefined> {
  const { api, args, flags, io } = context
  const hasCredentials = flags.isSet('username', 'password', 'password-stdin')
  if (flags.isOn('ls') || (isListVerb(args[0]) && !hasCredentials)) return await listLogins(context)
  if (flags.isSet('format')) throw exitError('--format requires ls or --ls', 125)
  const registry = registryOf(args[0] ?? '')
  await io.forbidCoreDumps?.()
  const login = await askForLogin(io, {
    registry,
    user: flags.text('username'),
    isPiped: flags.isOn('password-stdin'),
    given: flags.text('password'),
  })
  await api.post('/skep/logins/create', { body: { ...login, serveraddress: registry } })
  writeLine(io.stdout, `Login Succeeded: all nodes pull from ${registry} as ${login.username}`)
  return undefined
}

export async function logOut({ api, args, io }: CommandContext): Promise<undefined> {
  const registry = registryOf(args[0] ?? '')
  await api.delete(`/skep/logins/${encodeURIComponent(registry)}`)
  writeLine(io.stdout, `Removed the credentials for ${registry} from all nodes`)
  return undefined
}

async function listLogins({ api, flags, io }: CommandContext): Promise<undefined> {
  const logins = await api.get<readonly LoginJson[]>('/skep/logins')
  const rows = logins.map(({ Registry = '', Username = '', UpdatedAt = '' }) => {
    const age = formatHumanDuration(io.now() - Date.parse(UpdatedAt)).toLowerCase()
    return { fields: { Registry, Username, Updated: `${age} ago`, UpdatedAt } }
  })
  writeFormatted(io.stdout, { form: loginForm, format: flags.text('format'), rows })
  return undefined
}

async function askForLogin(
  io: CliIo,
  asked: {
    readonly registry: string
    readonly user: string
    readonly isPiped: boolean
    readonly given: string
  },
): Promise<{ readonly username: string; readonly password: string }> {
  const { registry, user, isPiped, given } = asked
  if (given !== '') {
    if (isPiped)
      throw exitError('conflicting options: cannot specify both --password and --password-stdin', 1)
    if (user === '') throw exitError('--password requires --username', 1)
    writeWarning(
      io,
      'Other users of this machine can see the value of --password. Use --password-stdin instead.',
    )
    return { username: user, password: given }
  }
  if (isPiped && user === '') throw exitError('--password-stdin requires --username', 1)
  if (!isPiped && !io.stdin.isTty) {
    throw exitError('cannot prompt for the password without a terminal: use --password-stdin', 1)
  }
  const username = user === '' ? await ask(io, `Username for ${registry}: `) : user
  const password = isPiped ? await readPassword(io) : await promptForSecret(io, 'Password: ')
  if (username === '' || password === '')
    throw exitError('the user name and the password must not be empty', 1)
  return { username, password }
}

async function ask(io: CliIo, question: string): Promise<string> {
  io.stdout.write(question)
  return (await io.stdin.readLine()).trim()
}

/** Reads the password from standard input, and removes the trailing newline that `echo` adds. */
async function readPassword(io: CliIo): Promise<string> {
  const bytes = await io.stdin.readAll(passwordBytesMax + 1)
  if (bytes.length > passwordBytesMax) {
    throw exitError(
      `--password-stdin: the password exceeds the limit of ${passwordBytesMax} bytes`,
      1,
    )
  }
  try {
    return decodeTextFile(bytes).replace(/\r?\n$/, '')
  } catch {
    // Do not show the original error message, because it would reveal a character of the password.
    throw exitError(
      '--password-stdin: the password is neither UTF-8 nor UTF-16: save it as UTF-8',
      1,
    )
  }
}

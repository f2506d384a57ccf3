// Runs a command in a container. The daemon finds the container's node, so this file only handles
// the command's streams and exit code.

import { type CommandContext, exitError } from '../command.ts'
import { readEnvFiles } from '../flags/env-file.ts'
import { writeWarning } from '../messages.ts'
import { envOf } from '../services/service-spec.ts'
import { copyStreams, forwardSize, streamOptions } from './conversation.ts'

interface ExecJson {
  readonly ExitCode?: number | null
}

interface Execution {
  readonly find: () => Promise<string>
  readonly command: readonly string[]
  /** Replaces the choice that --interactive and --tty make. */
  readonly streams?: { readonly isTerminal: boolean; readonly isInput: boolean }
}

/** Runs `container exec`. */
export async function execInContainer(context: CommandContext): Promise<number | undefined> {
  const [name = '', ...command] = context.args
  return runExec(context, { find: async () => name, command })
}

/**
 * Runs a command in the container that `find` returns, using the flags of `exec`. Resolves to the
 * command's exit code.
 */
export async function runExec(
  context: CommandContext,
  { find, command, streams }: Execution,
): Promise<number | undefined> {
  const { api, flags, io } = context
  const isAttached = !flags.isOn('detach')
  const isTerminal = (streams?.isTerminal ?? flags.isOn('tty')) && !flags.isOn('no-tty')
  const isInput =
    (streams?.isInput ?? (flags.isOn('interactive') || flags.isOn('no-tty'))) && isAttached
  const form = streamOptions(context, { isTerminal, isInput })
  const container = encodeURIComponent(await find())
  const environment = [
    ...(await readEnvFiles(io, flags.all('env-file'))),
    ...envOf(flags, 'env', io.env),
  ]
  const { Id: id } = await api.post<{ readonly Id: string }>(`/containers/${container}/exec`, {
    body: {
      AttachStdin: isInput,
      AttachStdout: isAttached,
      AttachStderr: isAttached,
      Tty: isTerminal,
      Cmd: command,
      Env: environment,
      Privileged: flags.isOn('privileged'),
      User: flags.text('user'),
      WorkingDir: flags.text('workdir'),
      DetachKeys: flags.text('detach-keys'),
    },
  })
  const start = { Detach: !isAttached, Tty: isTerminal }
  if (!isAttached) {
    await api.post(`/exec/${id}/start`, { body: start })
    return undefined
  }
  const conversation = await api.upgrade(`/exec/${id}/start`, start)
  const stop = isTerminal ? await forwardSize(context, `/exec/${id}`) : () => undefined
  try {
    if (await copyStreams(io, conversation, form)) throw exitError('read escape sequence', 1)
  } finally {
    stop()
  }
  const { ExitCode: code } = await api.get<ExecJson>(`/exec/${id}/json`)
  // The check comes last, so that a slow program at the other end of a pipe has had time to write.
  if (!isInput && !flags.isSet('interactive') && (await io.stdin.hasUnread())) {
    writeWarning(
      io,
      'The command did not receive the input that was piped or redirected to it. To pass the input, add --interactive. To hide this warning, add --interactive=false.',
    )
  }
  return code ?? 0
}

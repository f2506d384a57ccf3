// Implements `docker exec`, which runs an additional process in a container. A client creates an
// exec instance and then starts it. Starting the instance connects the client to the process's
// input and output. The instance can still be inspected for a while after the process exits
// (executions.ts).

import { defined } from '../../../core/base/defined.ts'
import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import { type JsonRecord, list, number, text } from '../../../core/base/loose-json.ts'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import { encodeFrame } from '../../base/log-frames.ts'
import type { Execution } from '../../containers/runtime/exec.ts'
import { param, readJson, sendJson, sendNothing } from '../http/request-context.ts'
import { requireContainer } from './container-find.ts'
import type { Exec } from './executions.ts'
import { withDockerNames } from './field-names.ts'
import { hijack, type RawStream } from './raw-stream.ts'
import type { EngineRequestContext } from './request-context.ts'
import { pipeTerminalInput, readDetachKeys } from './terminal-input.ts'

/** The exit code that Docker reports for a command that could not be executed. */
const notRunnableCode = 126

/** POST /containers/{id}/exec */
export async function createExec(call: EngineRequestContext): Promise<void> {
  const body = withDockerNames(await readJson(call))
  const container = requireContainer(call, param(call))
  checkRunning(call, container.config.id)
  if (call.parts.runtime.containers.isFrozen(container.config.id)) {
    const message = `Container ${param(call)} is paused, unpause the container before exec`
    throw new CodedError('conflict', message)
  }
  const args = list(body['Cmd']).map(text)
  if (args.length === 0) throw new CodedError('bad-request', 'No exec command specified')
  const [directory, user] = [text(body['WorkingDir']), text(body['User'])]
  const exec = call.parts.executions.make({
    container,
    attached: { stdout: body['AttachStdout'] === true, stderr: body['AttachStderr'] === true },
    detachKeys: readDetachKeys(text(body['DetachKeys']), call.parts.log),
    size: consoleSizeOf(body),
    program: {
      args,
      env: list(body['Env']).map(text),
      ...(directory === '' ? {} : { directory }),
      ...(user === '' ? {} : { user }),
      isPrivileged: body['Privileged'] === true,
      isTty: body['Tty'] === true,
      hasInput: body['AttachStdin'] === true,
    },
  })
  addEvent(call, exec, 'exec_create')
  sendJson(call, 201, { Id: exec.id })
}

function checkRunning({ parts }: EngineRequestContext, id: string): void {
  if (parts.runtime.containers.mustFind(id).state.status === 'running') return
  throw new CodedError('conflict', `Container ${id} is not running`)
}

function consoleSizeOf(body: JsonRecord): Exec['size'] {
  const [rows = 0, columns = 0] = list(body['ConsoleSize']).map(number)
  return rows > 0 && columns > 0 && isSize({ rows, columns }) ? { rows, columns } : undefined
}

/** The event history keeps this many characters of a command. */
const commandLengthMax = 4_096

function addEvent(
  { parts }: EngineRequestContext,
  { id: execID, container, program, exitCode }: Exec,
  action: 'exec_create' | 'exec_start' | 'exec_die',
): void {
  const { config } = parts.runtime.containers.find(container.config.id) ?? container
  if (action === 'exec_die') {
    parts.events.addContainer(action, config, { execID, exitCode: String(exitCode) })
    return
  }
  const [path, ...args] = program.args
  const command = `${path} ${args.join(' ')}`.slice(0, commandLengthMax)
  parts.events.addContainer(`${action}: ${command}`, config, { execID })
}

/** POST /exec/{id}/start */
export async function startExec(call: EngineRequestContext): Promise<void> {
  const body = withDockerNames(await readJson(call))
  const exec = call.parts.executions.find(param(call))
  const { container, program } = exec
  if (exec.isStarted === true) {
    throw new CodedError('conflict', `exec ${exec.id} has already been started`)
  }
  checkRunning(call, container.config.id)
  exec.isStarted = true
  exec.size = consoleSizeOf(body) ?? exec.size
  addEvent(call, exec, 'exec_start')
  // As in Docker, this request decides on frames, whether or not the process has a terminal.
  const isFramed = body['Tty'] !== true
  const isDetached = body['Detach'] === true
  // As in Docker, an upgrade is accepted before the process starts. That head start is all that keeps
  // the headers apart from the output behind a relay, such as ssh or an older manager.
  const isEarly = call.upgraded !== undefined && !isDetached
  const early = isEarly ? hijack(call, { isFramed }) : undefined
  let execution: Execution
  try {
    execution = await call.parts.runtime.containers.exec(container.config.id, program)
  } catch (error) {
    exec.exitCode = notRunnableCode
    addEvent(call, exec, 'exec_die')
    const isShown = isEarly ? error instanceof CodedError : hasCode(error, 'invalid-argument')
    if (isDetached || !isShown) throw error
    // Send the error message as if it were output of the process. An attached client would not
    // display an HTTP error response.
    const stream = early ?? hijack(call, { isFramed })
    await writeError(stream, { isFramed, message: reasonOf(error) })
    return stream.end()
  }
  exec.execution = execution
  const ended = execution.ended.then(({ exitCode, error }) => {
    exec.exitCode = exitCode
    exec.pid = execution.pid()
    exec.execution = undefined
    addEvent(call, exec, 'exec_die')
    return error
  })
  if (exec.size !== undefined) execution.resize(exec.size)
  if (isDetached) {
    execution.output.resume()
    execution.errors?.resume()
    execution.input?.end()
    return sendNothing(call)
  }
  const stream = early ?? hijack(call, { isFramed })
  await connect(stream, execution, { ...exec, isFramed })
  const error = await ended
  if (error !== undefined) {
    await writeError(stream, { isFramed, message: `OCI runtime exec failed: ${error}` })
  }
  stream.end()
}

/** Writes an error message to the client as if it were output of the process. */
async function writeError(
  stream: RawStream,
  { isFramed, message }: { readonly isFramed: boolean; readonly message: string },
): Promise<void> {
  const line = Buffer.from(`${message}\r\n`)
  await stream.write(isFramed ? encodeFrame('stdout', line) : line)
}

/**
 * Connects a client to the input and output of a process. Resolves when the output closes. As in
 * Docker, the process keeps running after the client has left, and its output is then discarded.
 */
async function connect(
  stream: RawStream,
  { input, output, errors }: Execution,
  { program, attached, detachKeys, isFramed }: Exec & { readonly isFramed: boolean },
): Promise<void> {
  if (program.isTty === true) pipeTerminalInput(stream, output, detachKeys)
  else pipeInput(stream, input)
  await Promise.all([
    copyOutput(output, stream, { name: 'stdout', isFramed, isWanted: attached.stdout }),
    errors && copyOutput(errors, stream, { name: 'stderr', isFramed, isWanted: attached.stderr }),
  ])
}

function pipeInput({ input }: RawStream, pipe: Execution['input']): void {
  if (pipe !== undefined && input !== undefined) input.pipe(pipe)
  else {
    input?.resume()
    pipe?.end()
  }
}

async function copyOutput(
  from: Execution['output'],
  to: RawStream,
  form: {
    readonly name: 'stdout' | 'stderr'
    readonly isFramed: boolean
    readonly isWanted: boolean
  },
): Promise<void> {
  try {
    for await (const bytes of from) {
      noteBuffer(2 * bytes.length)
      if (form.isWanted) await to.write(form.isFramed ? encodeFrame(form.name, bytes) : bytes)
    }
  } catch (error) {
    // Reading from a terminal fails after its last process has exited. That error marks the end of
    // the output.
    if (!(error instanceof Error && 'code' in error)) throw error
  }
}

/** GET /exec/{id}/json */
export async function inspectExec(call: EngineRequestContext): Promise<void> {
  const exec = call.parts.executions.find(param(call))
  const { id, container, program, execution, exitCode, pid = 0 } = exec
  const [entrypoint = '', ...args] = program.args
  sendJson(call, 200, {
    ID: id,
    Running: exec.isStarted === true && exitCode === undefined,
    ExitCode: exitCode ?? null,
    ProcessConfig: {
      tty: program.isTty === true,
      entrypoint,
      arguments: args,
      privileged: program.isPrivileged === true,
      ...defined({ user: program.user }),
    },
    OpenStdin: program.hasInput === true,
    OpenStderr: exec.attached.stderr,
    OpenStdout: exec.attached.stdout,
    CanRemove: false,
    ContainerID: container.config.id,
    DetachKeys: '',
    Pid: execution?.pid() ?? pid,
  })
}

/** POST /exec/{id}/resize */
export async function resizeExec(call: EngineRequestContext): Promise<void> {
  const exec = call.parts.executions.find(param(call))
  exec.size = readSize(call)
  exec.execution?.resize(exec.size)
  sendNothing(call)
}

/** The kernel stores a terminal's row and column counts in 16 bits each. */
const cellsMax = 65_535

/** Parses `?h=ROWS&w=COLUMNS`. Throws `bad-request`. */
export function readSize({ query }: EngineRequestContext): {
  readonly rows: number
  readonly columns: number
} {
  const [rows, columns] = ['h', 'w'].map((name) => Number(query.get(name) ?? Number.NaN))
  const size = { rows: rows ?? -1, columns: columns ?? -1 }
  if (isSize(size)) return size
  const text = `h (rows) and w (columns) must be integers from 0 to ${cellsMax}`
  throw new CodedError('bad-request', text)
}

function isSize(size: { readonly rows: number; readonly columns: number }): boolean {
  return Object.values(size).every((each) => {
    return Number.isInteger(each) && each >= 0 && each <= cellsMax
  })
}

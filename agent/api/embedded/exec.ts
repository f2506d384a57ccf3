// Implements `docker exec`, which runs an additional process in a container. A client creates an
// exec instance and then starts it. Starting the instance connects the client to the process's
// input and output. The instance can still be inspected for a while after the process exits
// (executions.ts).

import { defined } from '../../../core/base/defined.ts'
import { CodedError, hasCode, reasonOf } from '../../../core/base/error.ts'
import { list, number, record, text } from '../../../core/base/loose-json.ts'
import { noteBuffer } from '../../../net/native/gc-pressure.ts'
import { encodeFrame } from '../../base/log-frames.ts'
import type { Execution } from '../../containers/runtime/exec.ts'
import { param, readJson, sendJson, sendNothing } from '../http/request-context.ts'
import { pipeTerminalInput } from './attach.ts'
import { requireContainer } from './container-find.ts'
import type { Exec } from './executions.ts'
import { hijack, type RawStream } from './raw-stream.ts'
import type { EngineRequestContext } from './request-context.ts'

/** The exit code that Docker reports for a command that could not be executed. */
const notRunnableCode = 126

/** POST /containers/{id}/exec */
export async function createExec(call: EngineRequestContext): Promise<void> {
  const body = record(await readJson(call))
  const container = requireContainer(call, param(call))
  if (container.state.status !== 'running') {
    throw new CodedError('conflict', `Container ${container.config.id} is not running`)
  }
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
  const body = record(await readJson(call))
  const exec = call.parts.executions.find(param(call))
  const { container, program } = exec
  if (exec.isStarted === true) {
    throw new CodedError('conflict', `exec ${exec.id} has already been started`)
  }
  exec.isStarted = true
  addEvent(call, exec, 'exec_start')
  const isFramed = program.isTty !== true
  const isDetached = body['Detach'] === true
  let execution: Execution
  try {
    execution = await call.parts.runtime.containers.exec(container.config.id, program)
  } catch (error) {
    if (isDetached || !hasCode(error, 'invalid-argument')) throw error
    // Send the error message as if it were output of the process. An attached client would not
    // display an HTTP error response.
    exec.exitCode = notRunnableCode
    addEvent(call, exec, 'exec_die')
    const stream = hijack(call, { isFramed })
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
  const [rows = 0, columns = 0] = list(body['ConsoleSize']).map(number)
  if (rows > 0 && columns > 0 && isSize({ rows, columns })) execution.resize({ rows, columns })
  if (isDetached) {
    execution.output.resume()
    execution.errors?.resume()
    execution.input?.end()
    return sendNothing(call)
  }
  const stream = hijack(call, { isFramed })
  await connect(stream, execution, { isFramed })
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

/** Connects a client to the input and output of a process. Resolves when the output closes. */
async function connect(
  stream: RawStream,
  execution: Execution,
  { isFramed }: { readonly isFramed: boolean },
): Promise<void> {
  if (isFramed) pipeInput(stream, execution.input)
  else pipeTerminalInput(stream, execution.output)
  await Promise.all([
    copyOutput(execution.output, stream, isFramed ? 'stdout' : undefined),
    ...(execution.errors === undefined ? [] : [copyOutput(execution.errors, stream, 'stderr')]),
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
  framed: 'stdout' | 'stderr' | undefined,
): Promise<void> {
  try {
    for await (const bytes of from) {
      noteBuffer(2 * bytes.length)
      await to.write(framed === undefined ? bytes : encodeFrame(framed, bytes))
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
    Running: execution !== undefined,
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
  const { execution } = call.parts.executions.find(param(call))
  const size = readSize(call)
  execution?.resize(size)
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

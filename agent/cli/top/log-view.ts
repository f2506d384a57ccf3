// Shows the logs of a service or task inside `agent top`. It keeps the last lines of `agent logs
// --follow` as plain text.

import { stripVTControlCharacters } from 'node:util'
import { CodedError } from '../../../core/base/error.ts'
import type { CommandContext } from '../command.ts'
import { logFlags } from '../flags/common-flags.ts'
import { flagValues } from '../flags/flags.ts'
import { writersOf } from '../output/terminal-text.ts'
import { showLogs } from '../tasks/task-logs.ts'
import { fit, type Line } from './layout.ts'
import { shown } from './rows.ts'

export interface LogViewOptions {
  readonly id: string
  readonly name: string
  readonly onChange: () => void
  readonly onBug: (error: unknown) => void
}

const linesMax = 200
/** Longer lines are truncated, because they would fill the whole screen. */
const lineCharactersMax = 16_384

export class LogView {
  readonly #options: LogViewOptions
  readonly #closing = new AbortController()
  #lines: readonly Line[] = []

  constructor(context: CommandContext, options: LogViewOptions) {
    this.#options = options
    const { io } = context
    const output = {
      isTty: false,
      onResize: io.stdout.onResize,
      drained: () => Promise.resolve(),
      ...writersOf((text) => this.#add(Buffer.from(text).toString())),
    }
    const given = { follow: ['true'], 'no-task-ids': ['true'], tail: [String(linesMax)] }
    const flags = flagValues(logFlags, new Map(Object.entries(given)))
    const own = {
      ...context,
      args: [options.id],
      flags,
      io: { ...io, stdout: output, stderr: output },
    }
    showLogs(own, this.#closing.signal).catch((error: unknown) => {
      if (this.#closing.signal.aborted) return
      if (error instanceof CodedError) this.#add(error.message, 'red')
      else options.onBug(error)
    })
  }

  /** Returns a heading and the newest lines that fit below it. */
  lines({ columns, rows }: { readonly columns: number; readonly rows: number }): readonly Line[] {
    const head = fit({ text: `Logs of ${this.#options.name}` }, { columns, isWhole: false })
    const all = this.#lines.slice(-rows).flatMap((line) => fit(line, { columns, isWhole: true }))
    return [...head, ...all.slice(Math.max(0, all.length - rows + head.length))]
  }

  close(): void {
    this.#closing.abort()
  }

  #add(text: string, colour?: Line['colour']): void {
    // A lone newline only ends an unfinished line, which is already shown.
    if (text === '\n') return
    const texts = text.slice(0, lineCharactersMax).replace(/\n$/, '').split('\n')
    const added = texts.map((line) => ({ text: shown(stripVTControlCharacters(line)), colour }))
    this.#lines = [...this.#lines, ...added].slice(-linesMax)
    this.#options.onChange()
  }
}

// Runs the interactive screen of `agent top`. The screen is redrawn when data arrives, a key is
// pressed or the terminal is resized. Only the lines that changed are written. The terminal is
// restored no matter how the command exits.

import { Writable } from 'node:stream'
import { applyChange, type Overview, type OverviewChange } from '../../../core/status/overview.ts'
import type { UsageSnapshot } from '../../../core/usage/usage.ts'
import type { CliIo } from '../cli-io.ts'
import type { CommandContext } from '../command.ts'
import { paint } from '../output/colour.ts'
import { styled } from '../output/terminal-text.ts'
import { fit, formatServices, type Line, layOut } from './layout.ts'
import { LogView } from './log-view.ts'
import {
  nodeLines,
  type Order,
  orders,
  type ServiceLine,
  serviceLines,
  type TopData,
} from './rows.ts'

export interface ScreenOptions {
  readonly overview: Overview
  readonly named: readonly string[]
  /** The `--format` template, or an empty string to show the default tables. */
  readonly format: string
  readonly isWhole: boolean
  readonly usage: AsyncIterable<UsageSnapshot>
  readonly changes: AsyncIterable<OverviewChange>
}

/**
 * The escape sequences that switch to the terminal's alternate screen, hide the cursor and disable
 * line wrapping. Without wrapping, an unexpectedly wide character cannot shift later lines.
 */
const takeOver = styled`\x1b[?1049h\x1b[?25l\x1b[?7l`
const giveBack = styled`\x1b[?7h\x1b[?25h\x1b[?1049l`
const [eraseAll, eraseLine, reverse, plain] = [
  styled`\x1b[2J`,
  styled`\x1b[2K`,
  styled`\x1b[7m`,
  styled`\x1b[0m`,
]
const [ctrlC, escapeKey] = ['\x03', '\x1b']
/** Matches the escape sequence of a special key, or a single character. */
const keyPattern = new RegExp(`${escapeKey}(?:\\[[\\d;]*[@-~]|O.)|.`, 'gsu')
/** The size that is assumed if the terminal does not report one. */
const sizeDefault = { columns: 80, rows: 24 }
const filterCharactersMax = 64
/**
 * The delay before the screen is redrawn. All changes that arrive during the delay are drawn
 * together.
 */
const drawDelayMs = 20

/**
 * Maps each keyboard key to the number of rows by which it moves the selection. Escape sequences
 * are listed without their leading ESC character.
 */
const moves: Readonly<Record<string, number>> = {
  k: -1,
  '[A': -1,
  OA: -1,
  j: 1,
  '[B': 1,
  OB: 1,
  '[5~': -10,
  '[6~': 10,
  '[H': -Infinity,
  OH: -Infinity,
  '[1~': -Infinity,
  '[F': Infinity,
  OF: Infinity,
  '[4~': Infinity,
}

/** Resolves when the user quits. Errors from the streams and from the template are rethrown. */
export async function runScreen(context: CommandContext, options: ScreenOptions): Promise<void> {
  const { io } = context
  const screen = new Screen(context, options)
  const releases = [io.onSignal(() => screen.end()), io.stdout.onResize(() => screen.resized())]
  try {
    if (io.stdin.isTty)
      releases.push(
        await io.stdin.setRaw(),
        readKeys(io, (key) => screen.press(key)),
      )
    io.stdout.write(takeOver)
    await screen.run()
  } finally {
    screen.end()
    io.stdout.write(giveBack)
    for (const release of releases.toReversed()) release()
  }
}

function readKeys({ stdin }: CliIo, onKey: (key: string) => void): () => void {
  const decoder = new TextDecoder()
  const write = (bytes: Uint8Array, _encoding: string, done: () => void): void => {
    for (const [key] of decoder.decode(bytes, { stream: true }).matchAll(keyPattern)) onKey(key)
    done()
  }
  return stdin.pipe(new Writable({ write }))
}

class Screen {
  readonly #context: CommandContext
  readonly #options: ScreenOptions
  readonly #ended = Promise.withResolvers<void>()
  #isEnded = false
  #overview: Overview
  /** The time at which the cluster overview was received, according to this machine's clock. */
  #overviewAtMs: number
  #usage: UsageSnapshot | undefined
  #order: Order = 'trouble'
  #filter = ''
  #isTyping = false
  /**
   * The selected row. Until the user moves the selection, this is undefined and the top row is
   * selected.
   */
  #selectedId: string | undefined
  #first = 0
  #logs: LogView | undefined
  /** The lines that are on the screen, or undefined if a full redraw is needed. */
  #drawn: readonly string[] | undefined
  #isDrawDue = false

  constructor(context: CommandContext, options: ScreenOptions) {
    this.#context = context
    this.#options = options
    this.#overview = options.overview
    this.#overviewAtMs = context.io.now()
  }

  async run(): Promise<void> {
    const followUsage = async (): Promise<void> => {
      for await (const usage of this.#options.usage) {
        this.#usage = usage
        this.#changed()
      }
    }
    const followOverview = async (): Promise<void> => {
      for await (const change of this.#options.changes) {
        this.#overview = applyChange(this.#overview, change)
        this.#overviewAtMs = this.#context.io.now()
        this.#changed()
      }
    }
    this.#changed()
    await Promise.race([this.#ended.promise, followUsage(), followOverview()])
  }

  end(): void {
    this.#isEnded = true
    this.#logs?.close()
    this.#ended.resolve()
  }

  resized(): void {
    this.#drawn = undefined
    this.#changed()
  }

  press(key: string): void {
    if (key === ctrlC) this.end()
    else if (this.#logs !== undefined) this.#pressInLogs(key)
    else if (this.#isTyping) this.#type(key)
    else this.#pressInTables(key)
    this.#changed()
  }

  #pressInLogs(key: string): void {
    if (key !== 'q' && key !== escapeKey) return
    this.#logs?.close()
    this.#logs = undefined
  }

  #type(key: string): void {
    if (key === '\r' || key === escapeKey) this.#isTyping = false
    if (key === escapeKey) this.#filter = ''
    else if (key === '\x7f' || key === '\b') this.#filter = this.#filter.slice(0, -1)
    // The filter accepts only printable ASCII characters, because service names contain no others.
    else if (/^[ -~]$/.test(key)) this.#filter = (this.#filter + key).slice(0, filterCharactersMax)
  }

  #pressInTables(key: string): void {
    if (key === 'q') this.end()
    // With a --format template, the screen has no selectable rows.
    if (this.#options.format !== '') return
    const lines = this.#services()
    const at = this.#placeIn(lines)
    const [move, chosen] = [moves[key.replace(escapeKey, '')], lines[at]]
    if (move !== undefined)
      this.#selectedId = lines[Math.max(0, Math.min(lines.length - 1, at + move))]?.id
    else if (key === 's') this.#order = orders[orders.indexOf(this.#order) + 1] ?? 'trouble'
    else if (key === '/') this.#isTyping = true
    else if (key === escapeKey) this.#filter = ''
    else if (key === '\r' && chosen !== undefined) {
      const onChange = (): void => this.#changed()
      this.#logs = new LogView(this.#context, { ...chosen, onChange, onBug: this.#ended.reject })
    }
  }

  /** Schedules a redraw. If the terminal is slow, intermediate redraws are skipped. */
  #changed(): void {
    if (this.#isDrawDue) return
    this.#isDrawDue = true
    const { io } = this.#context
    const draw = async (): Promise<void> => {
      await io.sleep(drawDelayMs)
      await io.stdout.drained()
      this.#isDrawDue = false
      if (!this.#isEnded) this.#draw()
    }
    draw().catch(this.#ended.reject)
  }

  #draw(): void {
    const { io } = this.#context
    const { columns = sizeDefault.columns, rows = sizeDefault.rows } = io.stdout
    const hasKeys = io.stdin.isTty && rows > 2
    const body = this.#body({ columns, rows: hasKeys ? rows - 2 : rows })
    const keys = hasKeys
      ? [{ text: '' }, ...fit({ text: this.#keys() }, { columns, isWhole: false })]
      : []
    const lines = [...body, ...keys].map(({ text, colour, isSelected }) => {
      const painted = colour === undefined ? text : paint(io, io.stdout, { text, colour })
      return isSelected === true && hasKeys ? styled`${reverse}${painted}${plain}` : painted
    })
    let output = this.#drawn === undefined ? eraseAll : styled``
    for (let at = 0; at < rows; at++) {
      const line = lines[at] ?? ''
      if (String(line) !== (this.#drawn?.[at] ?? ''))
        output = styled`${output}\x1b[${at + 1};1H${eraseLine}${line}`
    }
    this.#drawn = lines.map(String)
    io.stdout.write(output)
  }

  #body(size: { readonly columns: number; readonly rows: number }): readonly Line[] {
    if (this.#logs !== undefined) return this.#logs.lines(size)
    const { format, isWhole } = this.#options
    const [scene, services] = [this.#scene(), this.#services()]
    if (format !== '') {
      const texts = formatServices(services, { format, isWhole }).trimEnd().split('\n')
      const lines = texts.map((text) => ({ text: text.replaceAll('\t', '  ') }))
      return lines.flatMap((line) => fit(line, { ...size, isWhole })).slice(0, size.rows)
    }
    const { lines, first } = layOut(scene, {
      nodes: nodeLines(scene),
      services,
      ...size,
      isWhole,
      selected: this.#placeIn(services),
      first: this.#first,
    })
    this.#first = first
    return lines
  }

  #keys(): string {
    if (this.#logs !== undefined) return 'q back'
    if (this.#options.format !== '') return 'q quit'
    if (this.#isTyping) return `/${this.#filter}_   Enter apply   Esc clear`
    const order = this.#order === 'trouble' ? '' : `: ${this.#order}`
    return `q quit   s sort${order}   Enter logs   / filter${this.#filter === '' ? '' : `: ${this.#filter}`}`
  }

  #scene(): TopData {
    const nowMs = this.#overview.NowMs + this.#context.io.now() - this.#overviewAtMs
    return { overview: this.#overview, usage: this.#usage, named: this.#options.named, nowMs }
  }

  #services(): readonly ServiceLine[] {
    return serviceLines(this.#scene(), { order: this.#order, filter: this.#filter })
  }

  #placeIn(lines: readonly ServiceLine[]): number {
    return Math.max(
      0,
      lines.findIndex(({ id }) => id === this.#selectedId),
    )
  }
}

// Keeps the part of the node's description that concerns CDI devices, and answers the scheduler's
// questions about CDI devices and file systems (core/schedule/hardware.ts). The watch has no timer:
// it reads the specifications when it is asked, and when the node checks its networks.

import { release } from 'node:os'
import { equal } from '../../core/base/equal.ts'
import { CodedError } from '../../core/base/error.ts'
import { limits } from '../../core/base/limits.ts'
import { sanitizeText } from '../../core/base/text.ts'
import type { EnginePlugin, Finding, MachineState, PathKind } from '../../core/object/node.ts'
import { cdiPrefix, fileSystemPrefix } from '../../core/schedule/hardware.ts'
import { parseCdiRequest, selectCdiDevices } from '../../core/spec/hardware.ts'
import { readTextIfAny } from '../../net/linux/kernel-files.ts'
import { readTextOrEmpty, statIfAny } from '../base/async-files.ts'
import { type CdiCatalog, readCatalog } from '../containers/cdi/catalog.ts'
import { type CdiSupport, whyUnusable } from '../containers/cdi/edits.ts'
import type { PathProbe } from './path-probe.ts'

export interface HardwareWatchOptions {
  /** Returns undefined until the engine has described itself. */
  readonly support: () => CdiSupport | undefined
  /** Called when the report has changed. */
  readonly onChange: () => void
}

interface HardwareReport {
  readonly plugins: readonly EnginePlugin[]
  readonly findings: readonly Finding[]
}

/** These limits keep the report well below the size limit of a description. */
const [devicesMax, findingsMax, findingCharactersMax] = [128, 4, 600]

export class HardwareWatch {
  readonly #options: HardwareWatchOptions
  #report: HardwareReport = { plugins: [], findings: [] }
  /** Counts the reads, so that only the result of the newest read is reported. */
  #turn = 0

  constructor(options: HardwareWatchOptions) {
    this.#options = options
  }

  /** The usable CDI devices, which `node inspect` shows among the engine's plugins. */
  get plugins(): readonly EnginePlugin[] {
    return this.#report.plugins
  }

  /** Adds the problems of CDI specifications to the findings about the machine. */
  withFindings(state: MachineState): MachineState {
    if (this.#report.findings.length === 0) return state
    const findings = [...(state.findings ?? []), ...this.#report.findings]
      .sort((a, b) => Number(b.level === 'fault') - Number(a.level === 'fault'))
      .slice(0, limits.findingsMax)
    return { ...state, findings }
  }

  /** Reads the specifications, and returns a function that says whether a request can be met. */
  async refresh(): Promise<(request: string) => PathKind> {
    const support = this.#options.support()
    if (support === undefined) return () => 'unchecked'
    const turn = ++this.#turn
    const catalog = await readCatalog(support.directories)
    const report = reportOf(catalog, support)
    if (turn === this.#turn && !equal(report, this.#report)) {
      this.#report = report
      this.#options.onChange()
    }
    return (request) => kindOfRequest(request, catalog, support)
  }

  /** Returns a probe that answers the questions about hardware, and passes real paths on. */
  around(probe: PathProbe): PathProbe {
    return async (paths) => {
      const own = new Map<string, PathKind>()
      const requests = paths.filter((path) => path.startsWith(cdiPrefix))
      if (requests.length > 0) {
        const kindOf = await this.refresh()
        for (const path of requests) own.set(path, kindOf(path.slice(cdiPrefix.length)))
      }
      for (const path of paths.filter((each) => each.startsWith(fileSystemPrefix))) {
        own.set(
          path,
          (await hasFileSystem(path.slice(fileSystemPrefix.length))) ? 'file' : 'missing',
        )
      }
      const found = await probe(paths.filter((path) => !own.has(path)))
      return [...found, ...[...own].map(([path, kind]) => ({ path, kind }))]
    }
  }

  close(): void {
    this.#turn++
  }
}

function kindOfRequest(request: string, { devices }: CdiCatalog, support: CdiSupport): PathKind {
  try {
    const names = selectCdiDevices(parseCdiRequest(request), [...devices.keys()])
    if (names === undefined) return 'missing'
    const selected = names.flatMap((name) => devices.get(name) ?? [])
    return selected.some((each) => whyUnusable(each, support) !== undefined) ? 'file' : 'device'
  } catch (error) {
    if (error instanceof CodedError) return 'missing'
    throw error
  }
}

function reportOf({ devices, problems }: CdiCatalog, support: CdiSupport): HardwareReport {
  const usable = [...devices].filter(([, device]) => whyUnusable(device, support) === undefined)
  return {
    plugins: usable.slice(0, devicesMax).map(([name]) => ({ type: 'CDI', name })),
    findings: problems.slice(0, findingsMax).map(({ file, reason }) => ({
      level: 'fault',
      text: sanitizeText(
        `The CDI specification ${file} is invalid, so containers cannot use its devices: ${reason}.`,
        findingCharactersMax,
      ),
      remedy: 'Correct the file, generate it again, or remove it.',
    })),
  }
}

/** The file systems of the kernel's modules. The list is kept because its source has over 1 MB. */
let loadable = { changedAtMs: 0, types: new Set<string>() }

/** The kernel loads the module with the alias fs-TYPE for a type that it does not know yet. */
async function hasFileSystem(type: string): Promise<boolean> {
  if (readTextIfAny('/proc/filesystems').includes(`\t${type}\n`)) return true
  const path = `/lib/modules/${release()}/modules.alias`
  const changedAtMs = (await statIfAny(path))?.ctimeMs ?? 0
  if (changedAtMs !== loadable.changedAtMs) {
    const aliases = (await readTextOrEmpty(path)).matchAll(/^alias fs-(\w+) /gm)
    loadable = { changedAtMs, types: new Set([...aliases].map(([, name = '']) => name)) }
  }
  return loadable.types.has(type)
}

// Passes the error that crashed the agent on to the agent's next run. A service manager restarts
// the agent within seconds, so the crash would otherwise be visible only in the log.

import { join } from 'node:path'
import { reasonOf } from '../../core/base/error.ts'
import type { Log } from '../../core/base/log-record.ts'
import { codeOf } from '../../core/base/system-faults.ts'
import { readFileSync, rmSync, writeFileSync } from '../base/startup-files.ts'

const fileName = 'last-crash'

/** Saves the error that is about to terminate the process. Never throws. */
export function recordCrash(stateDirectory: string, error: unknown): void {
  try {
    writeFileSync(join(stateDirectory, fileName), reasonOf(error), { mode: 0o600 })
  } catch {
    // The disk is full or failing, which the next run detects and reports by itself.
  }
}

/**
 * Returns the error that crashed the previous run, for a caller that reports it instead of
 * `reportCrash`, and deletes its record.
 */
export function takeCrash(stateDirectory: string): string | undefined {
  const path = join(stateDirectory, fileName)
  try {
    const error = readFileSync(path, 'utf8')
    rmSync(path)
    return error
  } catch {
    // If the record exists, `reportCrash` reports the failure.
    return undefined
  }
}

/** Logs the crash of the previous run as an error, if there was one, and deletes its record. */
export function reportCrash(stateDirectory: string, log: Log): void {
  reportOnce(join(stateDirectory, fileName), log, (text) => {
    // The file is empty if the disk was full.
    log('error', 'agent.crashed', { error: text || undefined })
  })
}

/**
 * Logs an end of the previous run that only systemd could observe, and deletes its record. The file
 * holds $SERVICE_RESULT and $EXIT_STATUS (see systemd.exec(5)). SIGKILL is not a crash, because it
 * comes from the operator or from the OOM killer, which has its own report.
 */
export function reportUnitResult(path: string, log: Log): void {
  reportOnce(path, log, (text) => {
    const [result, status] = text.trim().split(' ')
    if (result === 'watchdog') log('error', 'agent.hung', {})
    else if (result === 'core-dump' || (result === 'signal' && status !== 'KILL')) {
      log('error', 'agent.crashed', { error: `signal SIG${status}` })
    }
  })
}

/** Passes the text of a record to `report`, if the record exists, and then deletes the record. */
function reportOnce(path: string, log: Log, report: (text: string) => void): void {
  try {
    report(readFileSync(path, 'utf8'))
    rmSync(path)
  } catch (error) {
    if (codeOf(error) === 'ENOENT') return
    log('warn', 'agent.crash-record-failed', { error: reasonOf(error) })
  }
}

// Names the files that an upgrade uses. The commands and the package's scripts need them too.

export interface ExecutablePaths {
  readonly installedPath: string
  readonly newPath: string
  readonly oldPath: string
  /** Holds the old executable while the new one is installed (installed-files.ts). */
  readonly asidePath: string
}

export function executablePaths(installedPath: string): ExecutablePaths {
  return {
    installedPath,
    newPath: `${installedPath}.new`,
    oldPath: `${installedPath}.old`,
    asidePath: `${installedPath}.old.new`,
  }
}

/** Returns the files that upgrades may have left beside an executable. */
export function extraFilesOf(installedPath: string): readonly string[] {
  const { newPath, oldPath, asidePath } = executablePaths(installedPath)
  return [newPath, oldPath, asidePath]
}

/**
 * Returns the path of the file that exists while a trial is meant to continue. A command that stops
 * the agent removes the file, so that the agent stays stopped and the new executable is not blamed.
 */
export function trialMarkOf(stateDirectory: string): string {
  return `${stateDirectory}/on-trial`
}

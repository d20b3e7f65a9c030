// A reporter for vitest, in the format of tests/harness/conformance/runner.rs.

const oneLine = text => text.replace(/\s+/g, ' ').trim()

export default class {
  onTestCaseResult(test) {
    // The suite skips the tests of operations that a server does not support.
    const { state, errors } = test.result()
    const failure = oneLine(errors?.[0]?.message ?? state)
    console.log([state === 'passed' ? 'passed' : 'failed', oneLine(test.fullName), failure].join('\t'))
  }

  onTestRunEnd(modules, errors) {
    // The exit code tells whether the suite has crashed, and not whether tests have failed.
    const crashes = [...errors, ...modules.flatMap(module => module.errors())]
    crashes.forEach(error => console.error(error.message))
    process.on('exit', () => { process.exitCode = crashes.length > 0 ? 1 : 0 })
  }
}

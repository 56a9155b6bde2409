name: Flaky test
description: A test failed, and passed on the same commit.
labels: [flaky test]
body:
  - type: input
    id: test
    attributes:
      label: The test's full name, or the step of .ci/run
    validations:
      required: true
  - type: input
    id: commit
    attributes:
      label: The commit, or a link to the run
    validations:
      required: true
  - type: textarea
    id: output
    attributes:
      label: The output of the failure
      description: Include the seed, if the test printed one.
      render: text
    validations:
      required: true
  - type: textarea
    id: conditions
    attributes:
      label: How often does it fail, on which machine, and what ran beside it?

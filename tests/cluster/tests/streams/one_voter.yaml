maxVoters: 1

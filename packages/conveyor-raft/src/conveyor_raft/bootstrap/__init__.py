"""How a node without stored state forms a new cluster or joins an existing one."""
